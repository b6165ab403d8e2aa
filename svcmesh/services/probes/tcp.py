"""TCP checks."""

from contextlib import suppress
from typing import ClassVar

from msgspec import Struct, field

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.probes.addresses import target_problem
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.kind import ProbeContext, ProbeResult
from svcmesh.services.probes.localnet import is_local_address


class TcpProbe(Struct, frozen=True):
    """A TCP check, which passes if the address accepts a connection, optionally with TLS."""

    TYPE: ClassVar = "tcp"
    RUNS_COMMANDS: ClassVar = False

    address: str = field(name="TCP")
    """`host:port`."""
    uses_tls: bool = field(default=False, name="TCPUseTLS")
    tls_server_name: str = field(default="", name="TLSServerName")
    tls_skip_verify: bool = field(default=False, name="TLSSkipVerify")

    async def probe(self, context: ProbeContext) -> ProbeResult:
        dialer, tls = context.dialer, None
        if self.uses_tls:
            tls = await dialer.tls_context(self)
        await dialer.probe_tcp(self.address, tls=tls, server_name=self.tls_server_name)
        protocol = "TCP+TLS" if self.uses_tls else "TCP"
        return ProbeResult(HealthStatus.PASSING, f"{protocol} connect {self.address}: Success")

    def problem(self) -> str:
        return target_problem("TCP", self.address)

    def timed_out(self, timeout_s: float) -> str:
        return f"dial tcp {self.address}: i/o timeout"


class SidecarProbe(TcpProbe, frozen=True):
    """A TCP check of a sidecar proxy, which tries loopback first if its address is not local.

    Such an address belongs either to a container that runs the proxy, or to a NAT gateway or remote
    service. In the latter two cases, the proxy is reachable only on loopback.
    """

    async def probe(self, context: ProbeContext) -> ProbeResult:
        host, _, port = self.address.rpartition(":")
        if not is_local_address(host.strip("[]")):
            with suppress(ProbeError):
                return await TcpProbe(f"127.0.0.1:{port}").probe(context)
        return await TcpProbe.probe(self, context)
