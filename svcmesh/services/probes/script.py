"""Script checks, which run a command and map its exit code to a status."""

from functools import partial
from typing import ClassVar, Final

from msgspec import Struct, field

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.golang.formats import duration_string, os_reason
from svcmesh.lib.loop.sandbox import with_sandbox_hint
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.kind import ProbeContext, ProbeResult, Texts

SHEBANG_BYTES_MAX: Final = 4096
CRLF_REASON: Final = "the script has Windows (CRLF) line endings: convert it with dos2unix"

_NOT_EXECUTED: Final = (126, 127)
"""The exit codes with which a shell or `env` reports that it could not start a program."""
_STATUSES: Final = {0: HealthStatus.PASSING, 1: HealthStatus.WARNING}


class ScriptProbe(Struct, frozen=True):
    """A script check. Exit code 0 is passing, 1 is warning, and anything else is critical."""

    TYPE: ClassVar = "script"
    RUNS_COMMANDS: ClassVar = True

    args: Texts = field(name="Args")

    async def probe(self, context: ProbeContext) -> ProbeResult:
        from svcmesh.lib.loop.threads import in_thread
        from svcmesh.services.probes.script_process import run_script

        try:
            code, total = await run_script(self, self.args, context)
        except (OSError, ValueError) as error:
            raise ProbeError(with_sandbox_hint(_start_failure(self.args[0], error))) from error
        if code in _NOT_EXECUTED and await in_thread(partial(_has_crlf_shebang, self.args[0])):
            raise ProbeError(f"fork/exec {self.args[0]}: {CRLF_REASON}")
        result = command_result(code, context.partial_output, total_bytes=total)
        return ProbeResult(result.status, with_sandbox_hint(result.output)) if code else result

    def problem(self) -> str:
        return command_problem(self.args)

    def timed_out(self, timeout_s: float) -> str:
        return command_timed_out(timeout_s)


def command_problem(args: Texts) -> str:
    """Return why a command can never be started, or ""."""
    if not args[0] or any("\0" in argument for argument in args):
        return "Args: expected a program name, and no NUL characters"
    program, _, rest = args[0].partition(" ")
    # A path can contain spaces, but hardly a space that is followed by an option or a URL.
    if len(args) == 1 and rest and ("/" not in program or rest.startswith("-") or "://" in rest):
        return "Args: expected the program and each of its arguments as separate strings"
    return ""


def command_timed_out(timeout_s: float) -> str:
    """Return the check output for a command that timed out."""
    return f"Timed out ({duration_string(timeout_s)}) running check"


def command_result(code: int, tail: bytes | bytearray, *, total_bytes: int) -> ProbeResult:
    """Map an exit code to a check result. `tail` is the end of `total_bytes` of output."""
    output = tail.decode("utf-8", "replace")
    if total_bytes > len(tail):
        output = f"Captured {len(tail)} of {total_bytes} bytes\n...\n{output}"
    return ProbeResult(_STATUSES.get(code, HealthStatus.CRITICAL), output)


def _has_crlf_shebang(program: str) -> bool:
    from shutil import which  # Imported lazily: it loads three compression modules.

    try:
        with open(which(program) or program, "rb") as file:
            line = file.readline(SHEBANG_BYTES_MAX)
    except OSError:
        return False
    return line.startswith(b"#!") and line.endswith(b"\r\n")


def _start_failure(command: str, error: OSError | ValueError) -> str:
    if isinstance(error, FileNotFoundError) and "/" not in command:
        return f'exec: "{command}": executable file not found in $PATH'
    reason = os_reason(error) if isinstance(error, OSError) else str(error)
    return f"fork/exec {command}: {reason}"
