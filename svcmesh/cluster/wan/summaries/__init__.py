"""Service summaries: each datacenter's instance counts, replicated over the WAN. No I/O.

In each datacenter, the live server with the lowest node ID publishes the counts from its catalog.
Every server stores the summaries of all datacenters. See `machine.py`.
"""
