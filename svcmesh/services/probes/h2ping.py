"""HTTP/2 ping checks."""

from typing import ClassVar

from msgspec import Struct, field

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.probes.addresses import target_problem
from svcmesh.services.probes.kind import ProbeContext, ProbeResult


class H2PingProbe(Struct, frozen=True):
    """A check that passes if the server acknowledges an HTTP/2 ping."""

    TYPE: ClassVar = "h2ping"
    RUNS_COMMANDS: ClassVar = False

    address: str = field(name="H2PING")
    """`host:port`."""
    uses_tls: bool = field(default=True, name="H2PingUseTLS")
    tls_server_name: str = field(default="", name="TLSServerName")
    tls_skip_verify: bool = field(default=False, name="TLSSkipVerify")

    async def probe(self, context: ProbeContext) -> ProbeResult:
        from svcmesh.lib.loop.threads import import_in_thread

        # Imported lazily: most agents have no such check, and HTTP/2 costs memory and time.
        exchange = await import_in_thread("svcmesh.services.probes.h2ping_exchange")
        await exchange.ping(self, context.dialer)
        return ProbeResult(HealthStatus.PASSING, "HTTP2 ping was successful")

    def problem(self) -> str:
        return target_problem("H2PING", self.address)

    def timed_out(self, timeout_s: float) -> str:
        return f"HTTP2 ping {self.address}: context deadline exceeded"
