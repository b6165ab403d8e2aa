"""UDP checks."""

from typing import ClassVar, Final

from msgspec import Struct, field

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.probes.addresses import target_problem
from svcmesh.services.probes.kind import ProbeContext, ProbeResult

REPLY_WAIT_S: Final = 1.0
"""How long to wait for a reply or an ICMP error. As in Consul, no reply means passing."""


class UdpProbe(Struct, frozen=True):
    """A UDP check, which is critical if the host reports that the port is unreachable."""

    TYPE: ClassVar = "udp"
    RUNS_COMMANDS: ClassVar = False

    address: str = field(name="UDP")
    """`host:port`."""

    async def probe(self, context: ProbeContext) -> ProbeResult:
        """Send an empty datagram, and pass unless the network reports an error."""
        await context.dialer.probe_udp(
            self.address, wait_s=min(REPLY_WAIT_S, context.timeout_s / 2)
        )
        return ProbeResult(HealthStatus.PASSING, f"UDP connect {self.address}: Success")

    def problem(self) -> str:
        return target_problem("UDP", self.address)

    def timed_out(self, timeout_s: float) -> str:
        """Return the check output for a timeout, which only a host name lookup can cause."""
        return "i/o timeout"
