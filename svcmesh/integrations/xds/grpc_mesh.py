"""gRPC in the mesh without a proxy: `xds:///db.connect`, and servers that heed intentions.

Certificates are in files that the program's own bootstrap file names (`svcmesh connect cert`).
"""

from typing import Final

from svcmesh.integrations.xds.encoding import TYPE, Json, encode, socket_address
from svcmesh.integrations.xds.listeners import (
    RBAC_FILTER,
    authorized_routes,
    http_filter,
    routes_from_ads,
)
from svcmesh.integrations.xds.messages import LISTENER

SERVER: Final = "server/"
"""Begins the names of listeners that servers ask for; their address follows."""
PROVIDER: Final = "mesh"
"""What the bootstrap file calls the files with certificate, key and roots."""

_TLS: Final = f"{TYPE}envoy.extensions.transport_sockets.tls.v3."
_INSTANCE: Final = {"instance_name": PROVIDER}


def is_of_mesh(name: str) -> bool:
    """Whether a listener or cluster is about calls with certificates."""
    return name.startswith(SERVER) or "connect" in name.lower().split(".")[1:]


def client_tls(uri: str) -> bytes:
    """Write the end of a cluster: whom a client expects to meet."""
    validation = {
        "match_subject_alt_names": [{"exact": uri, "ignore_case": True}],
        "ca_certificate_provider_instance": _INSTANCE,
    }
    return encode(
        "envoy.config.cluster.v3.Cluster", {"transport_socket": _socket("Upstream", validation)}
    )


def server_listener(name: str, generation: float) -> bytes:
    """Encode a server's listener. A new `generation` makes the server drain its connections."""
    host, _, port = name.removeprefix(SERVER).rpartition(":")
    manager = http_filter("mesh", routes_from_ads(f"{SERVER}{generation}"), RBAC_FILTER)
    tls = _socket(
        "Downstream",
        {"ca_certificate_provider_instance": _INSTANCE},
        require_client_certificate=True,
    )
    listener = {
        "name": name,
        "address": socket_address(host.strip("[]"), int(port) if port.isdecimal() else 0),
        "filter_chains": [{"filters": [manager], "transport_socket": tls}],
    }
    return encode(LISTENER.removeprefix(TYPE), listener)


def server_routes(name: str, rules: Json) -> bytes:
    """Encode a server's RBAC rules, which it applies without draining its connections."""
    return authorized_routes(name, {"match": {"prefix": ""}, "non_forwarding_action": {}}, rules)


def _socket(side: str, validation: Json, **more: object) -> Json:
    common = {
        "validation_context": validation,
        "tls_certificate_provider_instance": _INSTANCE,
    }
    config = {"@type": f"{_TLS}{side}TlsContext", "common_tls_context": common} | more
    return {"name": "envoy.transport_sockets.tls", "typed_config": config}
