"""Incremental (delta) xDS, which sends only changed resources and the names of removed ones.

Envoy uses it when started by `consul connect envoy` from Consul 1.10 on. Responses are computed by
`stream.py` and compared here with the client's versions. A reconnecting client reports its
versions, so resources that came from a different agent are replaced.
"""

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

from svcmesh.integrations.xds.calls import Call, Translated
from svcmesh.integrations.xds.endpoints import ServiceEndpoints
from svcmesh.integrations.xds.messages import (
    CLUSTER,
    ENDPOINTS,
    LISTENER,
    Request,
    error_detail_untrusted,
)
from svcmesh.integrations.xds.proxies import TYPES, Proxies
from svcmesh.integrations.xds.stream import DiscoveryStream
from svcmesh.lib.golang.protobuf import (
    message,
    nested_fields_untrusted,
    text,
    text_untrusted,
)

METHOD: Final = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"

WHOLE: Final = (CLUSTER, LISTENER)
"""Types for which each response is complete, so that a missing resource was removed."""
KNOWN: Final = (ENDPOINTS, *TYPES)
ALL: Final = "*"
"""The wildcard resource name."""


class DeltaStream:
    """Serves one client's incremental xDS stream."""

    message_type = "DeltaDiscoveryRequest"

    def __init__(self, call: Call, endpoints: ServiceEndpoints, proxies: Proxies) -> None:
        self._call = call
        self._subscribed: dict[str, frozenset[str]] = {}
        """Subscribed names by resource type."""
        self._client_versions: dict[str, dict[str, str]] = {}
        """The client's resource versions, by type and name."""
        self._response_count = 0
        self._answered: set[str] = set()
        """The types for which a response has been sent."""
        self._inner = DiscoveryStream(Translated(call, self._send), endpoints, proxies)

    def receive(self, request: bytes) -> None:
        """Process a `DeltaDiscoveryRequest`: a subscription change, an ACK or a NACK."""
        type_url = text_untrusted(request, 2)
        more = {one.decode() for one in nested_fields_untrusted(request, 3)} - {ALL}
        less = {one.decode() for one in nested_fields_untrusted(request, 4)}
        why = error_detail_untrusted(request, 7)
        has = dict(_versions_untrusted(request))
        node = text_untrusted(request, 1, 1)
        if type_url not in KNOWN:
            self._inner.handle_request(Request(type_url, frozenset(), "", node))
            return
        if type_url not in self._subscribed:
            self._client_versions[type_url], self._subscribed[type_url] = has, frozenset()
        else:
            # The client may have dropped or ignored a resource before it subscribes to it.
            for name in more | less:
                self._client_versions[type_url].pop(name, None)
        if more & self._subscribed[type_url]:
            self._inner.expect_again(type_url)
        names = self._subscribed[type_url] = (self._subscribed[type_url] | more) - less
        if why and type_url == LISTENER:
            # It is unknown which listeners were applied, so the next response has all of them.
            self._client_versions[type_url] = dict.fromkeys(self._client_versions[type_url], "")
        self._inner.handle_request(Request(type_url, names, why, node, bool(has)))

    def resume(self) -> None:
        """Send the updates that were held back by backpressure."""
        self._inner.resume()

    def close(self) -> None:
        """Cancel the stream's subscriptions."""
        self._inner.close()

    def _send(self, answer: bytes) -> None:
        """Convert a state-of-the-world response to a delta, and send it if needed."""
        type_url = text_untrusted(answer, 4)
        had, has = self._client_versions[type_url], dict[str, str]()
        parts = list[bytes]()
        for packed in nested_fields_untrusted(answer, 2):
            name = text_untrusted(packed, 2, 1)
            version = has[name] = blake2b(packed, digest_size=8).hexdigest()
            if had.get(name) != version:
                parts.append(resource(name, version, packed))
        if type_url == CLUSTER:
            # Envoy activates a cluster only after it receives its endpoints again.
            self._client_versions.get(ENDPOINTS, {}).clear()
        gone = had.keys() - has.keys() if type_url in WHOLE else ()
        self._client_versions[type_url] = has if type_url in WHOLE else had | has
        # The client waits for a first response, even an empty one.
        if parts or gone or type_url not in self._answered:
            self._answered.add(type_url)
            self._response_count += 1
            self._call.send(
                b"".join(
                    (
                        text(1, str(self._response_count)),
                        *parts,
                        text(4, type_url),
                        text(5, str(self._response_count)),
                        *(text(6, name) for name in sorted(gone)),
                    )
                )
            )


def resource(name: str, version: str, packed: bytes) -> bytes:
    """Encode a `resources` field of a delta response. `packed` is an encoded `Any`."""
    return message(2, text(1, version), message(2, packed), text(3, name))


def _versions_untrusted(request: bytes) -> Iterator[tuple[str, str]]:
    """Yield the names and versions in a request's `initial_resource_versions`."""
    for entry in nested_fields_untrusted(request, 5):
        yield text_untrusted(entry, 1), text_untrusted(entry, 2)
