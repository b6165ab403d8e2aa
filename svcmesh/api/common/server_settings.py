"""Settings that Consul applies on its servers, and that operators therefore set only there.

Here, the agent that receives a request applies them, so servers advertise them in gossip tags.
"""

from collections.abc import Iterator

from svcmesh.api.components import Call
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness


def has_key_list_policy(call: Call) -> bool:
    """Return whether this agent or a server has `acl.enable_key_list_policy`.

    A starting agent knows no server, so rely on False only after a server has answered the request.
    """
    is_enabled = call.components.config.acl.enable_key_list_policy
    return is_enabled or any(server.has_key_list_policy for server in _servers(call))


def session_ttl_min_s(call: Call) -> float:
    """Return the lowest `session_ttl_min` of this agent and the servers that have changed it."""
    advertised_s = filter(None, (server.session_ttl_min_s for server in _servers(call)))
    return min([call.components.config.session_ttl_min_s, *advertised_s])


def _servers(call: Call) -> Iterator[KnownServer]:
    servers = call.components.store.known_servers()
    return (server for server in servers if server.presence is not ServerLiveness.LEFT)
