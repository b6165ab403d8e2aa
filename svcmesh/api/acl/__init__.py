"""`/v1/acl/...`: policies, roles, tokens and login, with Consul's responses and errors.

Handlers that access ACL records run on the Raft leader (`common/leader.py`). A record is updated as
a whole with check-and-set, and the update is retried after a concurrent write.
"""

from svcmesh.api.acl.routes import add_routes

__all__ = ["add_routes"]
