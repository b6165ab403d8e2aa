"""Other data centers: the WAN pool, calls to them, and summaries of their services.

A server is a member of two gossip pools: the same library twice, with other settings, tags and
files. In the WAN pool it looks like a server of Consul's. HTTP requests for another data center are
carried whole, and answered there by the same endpoints; to forward call by call, as Consul does,
would be a second API.
"""
