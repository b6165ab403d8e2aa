"""Which servers and datacenters respond, and how fast, according to pings over RPC.

Start with `keepalive.py`, and then read `silence.py`.
"""
