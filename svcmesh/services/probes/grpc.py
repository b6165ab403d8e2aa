"""gRPC checks."""

from typing import ClassVar

from msgspec import Struct, field

from svcmesh.services.probes.kind import ProbeContext, ProbeResult


class GrpcProbe(Struct, frozen=True):
    """The standard health protocol, `grpc.health.v1.Health/Check`."""

    TYPE: ClassVar = "grpc"
    RUNS_COMMANDS: ClassVar = False

    target: str = field(name="GRPC")
    """`host:port`, or `host:port/service`."""
    uses_tls: bool = field(default=False, name="GRPCUseTLS")
    tls_server_name: str = field(default="", name="TLSServerName")
    tls_skip_verify: bool = field(default=False, name="TLSSkipVerify")

    async def probe(self, context: ProbeContext) -> ProbeResult:
        """Ask for the health of the service in the target, or of the whole server."""
        from svcmesh.lib.loop.threads import imported

        # Most agents have no such check: HTTP/2 takes its memory, and the import its time.
        calls = await imported("svcmesh.services.probes.grpc_call")
        result: ProbeResult = await calls.probe_grpc(self, context.dialer)
        return result

    def timed_out(self, timeout_s: float) -> str:
        return "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
