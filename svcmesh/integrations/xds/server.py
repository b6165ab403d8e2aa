"""The gRPC listeners for xDS clients."""

import logging
import ssl
from functools import partial

from dnsserver.driver.accepting import Acceptor
from svcmesh.catalog.readiness import Readiness
from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import grpc_listeners
from svcmesh.integrations.xds import access_log_service, delta, v2
from svcmesh.integrations.xds.access_log_service import AccessLogStream
from svcmesh.integrations.xds.calls import UNAVAILABLE, Connection, ListenerFactory
from svcmesh.integrations.xds.delta import DeltaStream
from svcmesh.integrations.xds.endpoints import ServiceEndpoints
from svcmesh.integrations.xds.messages import METHOD
from svcmesh.integrations.xds.proxies import Proxies
from svcmesh.integrations.xds.stream import DiscoveryStream
from svcmesh.net.http.dispatch import Meter
from svcmesh.net.http.limits import BACKLOG, ConnectionLimiter
from svcmesh.net.http.listeners import listening_tcp_socket

logger = logging.getLogger("agent.xds")


class XdsServer:
    """Accepts xDS connections and routes their gRPC calls to handlers."""

    def __init__(
        self,
        config: AgentConfig,
        endpoints: ServiceEndpoints,
        meter: Meter,
        bounds: ConnectionLimiter,
        tls: ssl.SSLContext | None,
        proxies: Proxies,
        readiness: Readiness,
    ) -> None:
        """Create the server without listening."""
        self._endpoints, self._proxies, self._readiness = endpoints, proxies, readiness
        self._addresses = grpc_listeners(config)
        self._tls, self._handshake_timeout_s = tls, config.limits.https_handshake_timeout_s
        self._listeners: list[Acceptor] = []
        self._connections: set[Connection] = set()
        self._failures: dict[str, str] = {}
        calls = proxies.mesh.seen.own
        methods: dict[str, ListenerFactory] = {
            METHOD: lambda call: DiscoveryStream(call, endpoints, proxies),
            delta.METHOD: lambda call: DeltaStream(call, endpoints, proxies),
            access_log_service.METHOD: lambda call: AccessLogStream(call, proxies, calls),
            **v2.methods(endpoints, proxies, self._failures),
        }

        def count_refused(bound: str) -> None:
            meter.count("xds.refused", (("reason", bound),))

        self._accept = partial(
            Connection, methods, bounds, self._connections, count_refused, lambda: readiness.refusal
        )
        readiness.listen(self._end_refused_calls)

    def _end_refused_calls(self) -> None:
        """End the open calls if the agent refuses requests. Clients keep what they have."""
        if reason := self._readiness.refusal:
            for connection in [*self._connections]:
                connection.end_calls(UNAVAILABLE, reason)

    @property
    def failures(self) -> dict[str, str]:
        """The failed listeners and sidecars, each with the reason."""
        return self._failures | self._proxies.failures.current()

    async def start(self) -> None:
        """Listen on the gRPC ports, logging any bind failure instead of raising it.

        Many Consul configurations set the port without using it, so a port conflict must not
        prevent service discovery.
        """
        for address in self._addresses:
            try:
                listening = listening_tcp_socket(address, self._addresses)
            except OSError as error:
                name = "ports.grpc_tls" if address.is_tls else "ports.grpc"
                why = error.strerror or str(error)
                logger.error("%s: cannot listen for xDS on %s: %s", name, address, why)
                self._failures[name] = f"cannot listen for xDS on {address}: {why}"
                continue
            listener = Acceptor(
                self._accept,
                listening,
                backlog=BACKLOG,
                logger=logger,
                tls=self._tls if address.is_tls else None,
                handshake_timeout_s=self._handshake_timeout_s,
            )
            self._listeners.append(listener)
            logger.info("Started gRPC server: address=%s", address)

    async def close(self) -> None:
        """Stop listening and close all connections."""
        while self._listeners:
            await self._listeners.pop().close()
        for connection in [*self._connections]:
            connection.close()
        await self._proxies.close()
        await self._endpoints.close()

    def reconfigure(self, config: AgentConfig) -> None:
        """Apply reloaded settings."""
        self._endpoints.reconfigure(config)
