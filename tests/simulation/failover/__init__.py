"""Checks routing policies and prepared queries in dc1 while other datacenters fail.

`schedules.py` has three datacenters and every kind of policy. `sites.py` has seven or more, and
also checks how long each lookup takes.

In `schedules.py`, the expected answers depend on an agent's earlier results, so a restarted agent
is no longer observed. `model/discovery.py` covers restarted agents, and ACLs.
"""
