"""The messages of xDS that clients send us and need from us. No I/O.

`envoy/service/discovery/v3` and `envoy/config/*/v3` of Envoy's API define them.
What a gRPC client asks for, one after the other: the listener of its target's name, which routes
all calls to one cluster; that cluster, whose endpoints come by the same stream; its endpoints.
Envoy with clusters of its own asks for endpoints only.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from msgspec import Struct

from svcmesh.lib.golang.protobuf import (
    MessageError,
    inside_untrusted,
    message,
    number,
    text,
    text_untrusted,
)

METHOD: Final = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"

_TYPES: Final = "type.googleapis.com/envoy."
LISTENER: Final = f"{_TYPES}config.listener.v3.Listener"
CLUSTER: Final = f"{_TYPES}config.cluster.v3.Cluster"
ENDPOINTS: Final = f"{_TYPES}config.endpoint.v3.ClusterLoadAssignment"
_CONNECTION_MANAGER: Final = (
    f"{_TYPES}extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
)
_ROUTER: Final = f"{_TYPES}extensions.filters.http.router.v3.Router"

ENDPOINTS_KEPT: Final = 16_384
"""Most instances stay the same when one of them changes."""

_EDS: Final = 3
"""The type of a cluster whose endpoints are asked for."""
_UINT32_MAX: Final = 2**32 - 1


class Request(Struct, frozen=True):
    """A question, or the receipt of an answer."""

    type_url: str
    names: frozenset[str]
    refusal: str
    """Why the client takes the last answer for wrong; empty: it does not."""
    node: str = ""
    """Who asks. Only the first request of a stream has to say it."""
    has_resources: bool = False
    """Whether the client has accepted a response of this type, possibly on an earlier stream."""


def read_request_untrusted(data: bytes) -> Request:
    """Read a `DiscoveryRequest`.

    Raises:
        MessageError: It is none.
    """
    try:
        type_url = next(inside_untrusted(data, 4), b"").decode()
        names = frozenset(one.decode() for one in inside_untrusted(data, 3))
        node = next(inside_untrusted(data, 2, 1), b"").decode()
    except UnicodeDecodeError:
        raise MessageError("a text is no UTF-8") from None
    has_resources = bool(text_untrusted(data, 1))
    return Request(type_url, names, refusal_untrusted(data, 6), node, has_resources)


def refusal_untrusted(request: bytes, field: int) -> str:
    """Why a client takes the last answer for wrong, by a field of its request; empty: it does not.

    Raises:
        MessageError: There is no message in the field.
    """
    refusal = next(inside_untrusted(request, field), None)
    return "" if refusal is None else text_untrusted(refusal, 2) or "refused without a reason"


def response(type_url: str, resources: Iterable[bytes], *, version: int) -> bytes:
    """Write a `DiscoveryResponse`. The version, of which no two are the same, is its nonce too."""
    return b"".join(
        (
            text(1, str(version)),
            *(message(2, _any(type_url, one)) for one in resources),
            text(4, type_url),
            text(5, str(version)),
        )
    )


def listener(name: str) -> bytes:
    """Write a `Listener` that sends all calls to the cluster of the same name."""
    # The prefix that every path has is written out: without it the route is refused.
    route = message(3, message(1, text(1, "")), message(2, text(1, name)))
    virtual_host = message(2, text(1, name), text(2, "*"), route)
    router = message(5, text(1, "router"), message(4, _any(_ROUTER, b"")))
    manager = message(4, text(1, name), virtual_host) + router
    return text(1, name) + message(19, message(1, _any(_CONNECTION_MANAGER, manager)))


def cluster(name: str) -> bytes:
    """Write a `Cluster` whose endpoints are asked for under its name, on the same stream."""
    over_this_stream = message(3, message(1, message(3)))
    # Without a word about it, gRPC fails every call beyond 1,024 at the same time.
    as_many_calls_as_wanted = message(10, message(1, message(4, number(1, _UINT32_MAX))))
    return text(1, name) + number(2, _EDS) + over_this_stream + as_many_calls_as_wanted


def locality(datacenter: str) -> bytes:
    """Write the part of an assignment that says where its endpoints are."""
    # Endpoints of a locality without a weight are passed over.
    return message(1, text(1, datacenter)) + message(3, number(1, 1))


@lru_cache(maxsize=ENDPOINTS_KEPT)
def endpoint(address: str, port: int, weight: int) -> bytes:
    """Write the part of an assignment that is one endpoint, at an IP address."""
    at = message(1, message(1, text(2, address), number(3, port)))
    # Left out it is 1, and 0 is refused.
    return message(2, message(1, at), message(4, number(1, weight)) if weight > 1 else b"")


def assignment(name: str, where: bytes, endpoints: Iterable[bytes]) -> bytes:
    """Write a `ClusterLoadAssignment` of its parts."""
    return text(1, name) + message(2, where, *endpoints)


def _any(type_url: str, value: bytes) -> bytes:
    return text(1, type_url) + message(2, value)
