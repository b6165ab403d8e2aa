"""xDS v2 support for running Envoys that Consul 1.8 configured.

They keep their listeners and certificates until `svcmesh connect envoy` restarts them. Until then,
they send an authorization request for every inbound call and receive endpoint updates.
"""

import logging
import re
from collections.abc import Callable
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.integrations.xds import messages
from svcmesh.integrations.xds.calls import (
    INVALID_ARGUMENT,
    PERMISSION_DENIED,
    UNAVAILABLE,
    Call,
    CallError,
    ListenerFactory,
    Translated,
)
from svcmesh.integrations.xds.endpoints import ServiceEndpoints
from svcmesh.integrations.xds.messages import Request, read_request_untrusted, response
from svcmesh.integrations.xds.proxies import Proxies
from svcmesh.integrations.xds.stream import DiscoveryStream, check_count
from svcmesh.lib.golang.protobuf import (
    message,
    nested_fields_untrusted,
    number,
    text,
    text_untrusted,
)
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.mesh.authorizing import NoCallerError, authorize, caller_of

logger = logging.getLogger("agent.xds")

STREAM: Final = "/envoy.service.discovery.v2.AggregatedDiscoveryService/StreamAggregatedResources"
CHECK: Final = "/envoy.service.auth.v2.Authorization/Check"
ENDPOINTS: Final = "type.googleapis.com/envoy.api.v2.ClusterLoadAssignment"

_CLUSTER: Final = re.compile(r"(?:[0-9a-f]+~)?([^.~]+)\.default\.([^.]+)\.internal\.[^.]+\.consul")
"""Consul's cluster name for a service and datacenter, optionally prefixed with a hash of the
upstream's settings.
"""


class V2Stream:
    """Serves endpoint updates to one Envoy over xDS v2."""

    message_type = "DiscoveryRequest"

    def __init__(
        self, call: Call, endpoints: ServiceEndpoints, note: Callable[[str, str], None]
    ) -> None:
        """Create the stream.

        `note` is called with a proxy ID and advice for the operator. Empty advice clears it.
        """
        self._call, self._note = call, note
        self._proxy = ""
        self._names: dict[str, str] = {}
        """The svcmesh endpoint name for each of Envoy's cluster names."""
        self._due: dict[str, bytes] = {}
        """The unsent endpoints by cluster, encoded without the name field."""
        self._answers = 0
        self._inner = DiscoveryStream(Translated(call, self._send), endpoints, None)

    def receive(self, message: bytes) -> None:
        """Process a v2 `DiscoveryRequest`. Only endpoint requests get a response."""
        request = read_request_untrusted(message)
        if request.node and not self._proxy:
            self._proxy = request.node
            self._note(
                self._proxy,
                "its Envoy was configured by Consul, and its certificate is not renewed: restart "
                "it with `svcmesh connect envoy`",
            )
        check_count(request.names)
        if request.type_url == ENDPOINTS:
            found = {cluster: _CLUSTER.fullmatch(cluster) for cluster in sorted(request.names)}
            names = {cluster: f"{one[1]}.connect.{one[2]}" for cluster, one in found.items() if one}
            if names != self._names:
                self._names, self._due = names, {}
                self._inner.handle_request(
                    Request(messages.ENDPOINTS, frozenset(names.values()), "")
                )
                # Another cluster may have the same instances.
                self._inner.resend_endpoints()

    def resume(self) -> None:
        """Send the updates that were held back by backpressure."""
        self._send_due()
        self._inner.resume()

    def close(self) -> None:
        """Cancel the subscriptions and clear the advice for this sidecar."""
        self._inner.close()
        if self._proxy:
            self._note(self._proxy, "")

    def _send(self, answer: bytes) -> None:
        """Send a v3 endpoint response as v2 responses, under Envoy's cluster names."""
        packed = next(nested_fields_untrusted(answer, 2, 2))
        name = text_untrusted(packed, 1)
        rest = packed[len(text(1, name)) :]
        self._due |= {
            cluster: rest for cluster, endpoint_name in self._names.items() if endpoint_name == name
        }
        self._send_due()

    def _send_due(self) -> None:
        while self._due and self._call.is_room:
            cluster = next(iter(self._due))
            named = text(1, cluster) + self._due.pop(cluster)
            self._answers += 1
            self._call.send(response(ENDPOINTS, (named,), version=self._answers))


class CheckCall:
    """Handles one v2 external authorization check for an inbound connection or request."""

    message_type = "CheckRequest"

    def __init__(self, call: Call, proxies: Proxies) -> None:
        self._call, self._proxies = call, proxies
        self._tasks = BackgroundTasks()
        self._is_asked = False
        call.answers_later = True

    def receive(self, message: bytes) -> None:
        """Process the call's single `CheckRequest`."""
        if self._is_asked:
            raise CallError(INVALID_ARGUMENT, "expected only one request per call")
        self._is_asked = True
        caller, target = (text_untrusted(message, 1, side, 4) for side in (1, 2))
        self._tasks.spawn(self._answer(caller, target))

    def resume(self) -> None:
        """Do nothing, because the single response needs no backpressure."""

    def close(self) -> None:
        """Do nothing, because this call has no subscriptions to cancel."""

    async def _answer(self, caller: str, target: str) -> None:
        try:
            _, service = caller_of(target)
            await self._proxies.check(service, self._call.token)
            found = await authorize(self._proxies.mesh, caller, service, self._call.token)
        except CallError as error:
            self._call.end(error.status, str(error))
        except NoCallerError as error:
            self._call.end(INVALID_ARGUMENT, str(error))
        except SvcmeshError as error:
            self._call.end(UNAVAILABLE, str(error))
        else:
            code = () if found.is_allowed else (number(1, PERMISSION_DENIED),)
            self._call.send(message(1, *code, text(2, found.reason)))
            self._call.end(0, "")


def methods(
    endpoints: ServiceEndpoints, proxies: Proxies, failures: dict[str, str]
) -> dict[str, ListenerFactory]:
    """Return the v2 gRPC handlers by method path. They add operator advice to `failures`."""

    def note(proxy: str, what: str) -> None:
        name = f"sidecar {proxy}"
        if not what:
            failures.pop(name, None)
        elif name not in failures and proxies.find(proxy) is not None:
            logger.warning("%s: %s", proxy, what)
            failures[name] = what

    return {
        STREAM: lambda call: V2Stream(call, endpoints, note),
        CHECK: lambda call: CheckCall(call, proxies),
    }
