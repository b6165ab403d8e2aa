"""WAN federation: the WAN gossip pool, cross-datacenter RPC and service summaries.

A server runs the gossip library twice, with separate settings, tags and files. In the WAN pool it
looks like a Consul server. HTTP requests for a remote datacenter are forwarded as a whole and
served there by the same endpoints. Forwarding individual RPCs, as Consul does, would require a
second API.
"""
