"""Script checks: a command in a process group of its own, which ends with its time."""

from typing import ClassVar, Final

from msgspec import Struct, field

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.golang.formats import duration_string, os_reason
from svcmesh.lib.loop.sandbox import with_sandbox_hint
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.kind import ProbeContext, ProbeResult, Texts

READ_BYTES: Final = 4096

_STATUSES: Final = {0: HealthStatus.PASSING, 1: HealthStatus.WARNING}


class ScriptProbe(Struct, frozen=True):
    """A command. Passing: exit code 0; warning: 1; critical: all else."""

    TYPE: ClassVar = "script"
    RUNS_COMMANDS: ClassVar = True

    args: Texts = field(name="Args")

    async def probe(self, context: ProbeContext) -> ProbeResult:
        """Run the command; when cancelled, kill it with all that it has started."""
        from asyncio.subprocess import DEVNULL, PIPE, STDOUT

        from svcmesh.lib.loop.children import running

        kept, total = bytearray(), 0
        try:
            async with running(self.args, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT) as process:
                assert process.stdout is not None
                while chunk := await process.stdout.read(READ_BYTES):
                    total += len(chunk)
                    kept += chunk
                    # The end of the output is what counts, as in Consul.
                    del kept[: -context.output_bytes_max]
                code = await process.wait()
        except (OSError, ValueError) as error:
            raise ProbeError(with_sandbox_hint(_start_failure(self.args[0], error))) from error
        result = command_result(code, kept, total_bytes=total)
        return ProbeResult(result.status, with_sandbox_hint(result.output)) if code else result

    def timed_out(self, timeout_s: float) -> str:
        return command_timed_out(timeout_s)


def command_timed_out(timeout_s: float) -> str:
    """The output of a command that took too long."""
    return f"Timed out ({duration_string(timeout_s)}) running check"


def command_result(code: int, kept: bytes | bytearray, *, total_bytes: int) -> ProbeResult:
    """Judge a command by its exit code; `kept` is the end of an output of `total_bytes`."""
    output = kept.decode("utf-8", "replace")
    if total_bytes > len(kept):
        output = f"Captured {len(kept)} of {total_bytes} bytes\n...\n{output}"
    return ProbeResult(_STATUSES.get(code, HealthStatus.CRITICAL), output)


def _start_failure(command: str, error: OSError | ValueError) -> str:
    if isinstance(error, FileNotFoundError) and "/" not in command:
        return f'exec: "{command}": executable file not found in $PATH'
    reason = os_reason(error) if isinstance(error, OSError) else str(error)
    return f"fork/exec {command}: {reason}"
