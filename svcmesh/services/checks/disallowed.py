"""Keeps a saved script or Docker check critical while `enable_script_checks` is off.

Omitting the check would make a failing instance appear healthy. The replacement exists only in
memory, so the saved command runs again after a restart that allows it.
"""

from collections.abc import Iterable
from typing import ClassVar, Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.probes.kind import ProbeContext, ProbeResult

REASON: Final = (
    "not run, because a script registered over HTTP needs enable_script_checks. Move the script "
    "into a configuration file, set enable_local_script_checks, and deregister this saved check "
    "unless the file uses its ID"
)
"""Other hosts recognize a disallowed script by this text, so its wording must not change."""
RESULT: Final = ProbeResult(HealthStatus.CRITICAL, REASON)


class _DisallowedScript(Struct, frozen=True):
    """A probe that runs no command, and always fails."""

    TYPE: ClassVar = "script"
    RUNS_COMMANDS: ClassVar = False

    async def probe(self, context: ProbeContext) -> ProbeResult:
        return RESULT

    def problem(self) -> str:
        return ""

    def timed_out(self, timeout_s: float) -> str:
        return REASON


class _DisallowedDockerScript(_DisallowedScript, frozen=True):
    TYPE: ClassVar = "docker"


def replacement_for(check: CheckDefinition) -> CheckDefinition:
    """Return a copy of `check` that always fails, but never deregisters its service."""
    probe = _DisallowedDockerScript() if check.type == "docker" else _DisallowedScript()
    return replace(check, source=probe, deregister_after_s=0.0)


def is_reported_in(output: str) -> bool:
    """Return whether `output` is that of a check that may not run, or of an alias of one.

    An alias may follow another node, whose records show this only in their output.
    """
    return output.endswith(REASON)


def disallowed_failures(checks: Iterable[CheckDefinition]) -> dict[str, str]:
    """Describe the checks that may not run, for `svcmesh doctor`."""
    return {
        f"check {check.id}": f"is {REASON}"
        for check in checks
        if isinstance(check.source, _DisallowedScript)
    }
