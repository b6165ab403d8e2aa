"""Proxyless gRPC in the mesh: `xds:///db.connect` clients, and servers that enforce intentions.

Certificates come from files listed in the application's bootstrap file (`svcmesh connect cert`).
"""

from typing import Final

from svcmesh.integrations.xds.encoding import TYPE, Json, encode, socket_address
from svcmesh.integrations.xds.listeners import (
    RBAC_FILTER,
    authorized_routes,
    http_filter,
    routes_from_ads,
)
from svcmesh.integrations.xds.messages import LISTENER, without_port

SERVER: Final = "server/"
"""The prefix of the listener names that gRPC servers request. The server's address follows."""
PROVIDER: Final = "mesh"
"""The name of the certificate provider instance in the bootstrap file."""

_TLS: Final = f"{TYPE}envoy.extensions.transport_sockets.tls.v3."
_INSTANCE: Final = {"instance_name": PROVIDER}


def is_mesh_resource(name: str) -> bool:
    """Return True if the listener or cluster `name` is for mesh (mTLS) traffic."""
    return name.startswith(SERVER) or "connect" in without_port(name).lower().split(".")[1:]


def client_tls(uri: str) -> bytes:
    """Encode a cluster's TLS settings, which accept only servers with the SPIFFE ID `uri`.

    The result is a protobuf field, to be appended to an encoded `Cluster`.
    """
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
