"""The servers' side of `svcmesh init`: exchanges a join token for keys and ACL tokens.

`messages.py` declares the protocol, and `endpoint.py` has the checks in their order. `names.py`
decides whether a name is free, and `cleanup.py` releases the names of ephemeral nodes.
"""
