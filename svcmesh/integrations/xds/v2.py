"""Envoys that Consul 1.8 has configured, in version 2 of xDS, and that run on.

They keep their listeners and certificates until they are started anew by `svcmesh connect envoy`.
Meanwhile they ask about every call that comes in, and are told the instances of what they call.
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
    GrpcAnswer,
    Translated,
)
from svcmesh.integrations.xds.endpoints import ServiceEndpoints
from svcmesh.integrations.xds.messages import Request, read_request_untrusted, response
from svcmesh.integrations.xds.proxies import Proxies
from svcmesh.integrations.xds.stream import DiscoveryStream, check_count
from svcmesh.lib.golang.protobuf import (
    inside_untrusted,
    message,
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
"""What Consul calls the instances of a service in a data center, the settings of an upstream as a
digest before it."""


class V2Stream:
    """One such Envoy, until its call ends."""

    takes = "DiscoveryRequest"

    def __init__(
        self, call: Call, endpoints: ServiceEndpoints, note: Callable[[str, str], None]
    ) -> None:
        """`note` is told what should be done about a sidecar; an empty text: nothing any more."""
        self._call, self._note = call, note
        self._proxy = ""
        self._names: dict[str, str] = {}
        """By those of its clusters: what we call their instances."""
        self._due: dict[str, bytes] = {}
        """By cluster: what it is yet to be told, but for the name."""
        self._answers = 0
        self._inner = DiscoveryStream(Translated(call, self._send), endpoints, None)

    def receive(self, message: bytes) -> None:
        """Take a request."""
        request = read_request_untrusted(message)
        if request.node and not self._proxy:
            self._proxy = request.node
            self._note(
                self._proxy,
                "its Envoy was configured by Consul, and its certificate is not renewed: start it "
                "anew by `svcmesh connect envoy`",
            )
        check_count(request.names)
        if request.type_url == ENDPOINTS:
            found = {cluster: _CLUSTER.fullmatch(cluster) for cluster in sorted(request.names)}
            names = {cluster: f"{one[1]}.connect.{one[2]}" for cluster, one in found.items() if one}
            if names != self._names:
                self._names, self._due = names, {}
                self._inner.take(Request(messages.ENDPOINTS, frozenset(names.values()), ""))
                # Another cluster may have the same instances.
                self._inner.tell_again()

    def go_on(self) -> None:
        """Tell what has changed while it did not read."""
        self._tell()
        self._inner.go_on()

    def close(self) -> None:
        """It has gone, or is started anew."""
        self._inner.close()
        if self._proxy:
            self._note(self._proxy, "")

    def _send(self, answer: bytes) -> None:
        """Send the same instances under the names of its clusters."""
        packed = next(inside_untrusted(answer, 2, 2))
        name = text_untrusted(packed, 1)
        rest = packed[len(text(1, name)) :]
        self._due |= {cluster: rest for cluster, ours in self._names.items() if ours == name}
        self._tell()

    def _tell(self) -> None:
        while self._due and self._call.is_room:
            cluster = next(iter(self._due))
            named = text(1, cluster) + self._due.pop(cluster)
            self._answers += 1
            self._call.send(response(ENDPOINTS, (named,), version=self._answers))


class CheckCall:
    """A question of such an Envoy: whether a connection or a request is let in."""

    takes = "CheckRequest"

    def __init__(self, call: Call, proxies: Proxies) -> None:
        self._call, self._proxies = call, proxies
        self._tasks = BackgroundTasks()
        self._is_asked = False
        call.answers_later = True

    def receive(self, message: bytes) -> None:
        """Take the only question of a call."""
        if self._is_asked:
            raise CallError(INVALID_ARGUMENT, "a call has one question")
        self._is_asked = True
        caller, target = (text_untrusted(message, 1, side, 4) for side in (1, 2))
        self._tasks.spawn(self._answer(caller, target))

    def go_on(self) -> None:
        """The answer is short."""

    def close(self) -> None:
        """It has its answer, or does not want it any more."""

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


def answers(
    endpoints: ServiceEndpoints, proxies: Proxies, failures: dict[str, str]
) -> dict[str, GrpcAnswer]:
    """The methods, by name; `failures` lists sidecars about which something should be done."""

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
