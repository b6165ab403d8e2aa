"""Which datacenters exist: a server's membership in the WAN gossip pool.

Start with `wan.py`. Agents outside the pool ask a server instead (`wan_client.py`).
"""
