"""gRPC checks."""

from typing import ClassVar

from msgspec import Struct, field

from svcmesh.services.probes.addresses import target_problem
from svcmesh.services.probes.kind import ProbeContext, ProbeResult


class GrpcProbe(Struct, frozen=True):
    """A check that calls the standard gRPC health method, `grpc.health.v1.Health/Check`."""

    TYPE: ClassVar = "grpc"
    RUNS_COMMANDS: ClassVar = False

    target: str = field(name="GRPC")
    """`host:port`, or `host:port/service`."""
    uses_tls: bool = field(default=False, name="GRPCUseTLS")
    tls_server_name: str = field(default="", name="TLSServerName")
    tls_skip_verify: bool = field(default=False, name="TLSSkipVerify")

    async def probe(self, context: ProbeContext) -> ProbeResult:
        """Request the health of the service named in `target`, or of the whole server."""
        from svcmesh.lib.loop.threads import import_in_thread

        # Imported lazily: most agents have no gRPC check, and HTTP/2 costs memory and time.
        calls = await import_in_thread("svcmesh.services.probes.grpc_call")
        result: ProbeResult = await calls.probe_grpc(self, context)
        return result

    def problem(self) -> str:
        return target_problem("GRPC", self.target)

    def timed_out(self, timeout_s: float) -> str:
        return "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
