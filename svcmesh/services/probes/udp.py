"""UDP checks."""

from typing import ClassVar, Final

from msgspec import Struct, field

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.probes.kind import ProbeContext, ProbeResult

REFUSAL_S: Final = 1.0
"""How long an answer or a refusal is waited for: silence is passing, as in Consul."""


class UdpProbe(Struct, frozen=True):
    """Critical when the host says that nobody listens."""

    TYPE: ClassVar = "udp"
    RUNS_COMMANDS: ClassVar = False

    address: str = field(name="UDP")
    """`host:port`."""

    async def probe(self, context: ProbeContext) -> ProbeResult:
        """Send an empty datagram."""
        await context.dialer.knock(self.address, wait_s=min(REFUSAL_S, context.timeout_s / 2))
        return ProbeResult(HealthStatus.PASSING, f"UDP connect {self.address}: Success")

    def timed_out(self, timeout_s: float) -> str:
        """Only a host name that is looked up takes so long."""
        return "i/o timeout"
