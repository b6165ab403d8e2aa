"""Sends requests to other datacenters, and serves theirs.

Start with `rpc.py`. `outages.py` decides when a datacenter is lost, from the pings and
from failed requests.
"""
