"""Checks routing policies and prepared queries in dc1 while other datacenters fail.

`schedules.py` has three datacenters and every kind of policy. `sites.py` has seven or more, and
also checks how long each lookup takes.
"""
