"""Detects that the program's files were deleted while it runs, or that its unit is outdated.

The single file runs from a cache directory, which an operator may clear. Loaded modules keep
working, but the modules and files that the agent loads on first use are gone.
"""

import importlib
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from svcmesh.lib.files import SYSTEM_FILE, read_limited

RESTART_NEEDED: Final = (
    "the svcmesh installation changed after this agent started: restart the agent"
)
UNIT_FILE: Final = Path("/etc/systemd/system/svcmesh.service")
UNIT_MARK: Final = "# Installed by svcmesh init.\n"
"""The first line of the unit that `svcmesh init` writes. The package's `postinst` also reads it."""
_PACKAGE_DIRECTORY: Final = os.path.dirname(os.path.dirname(__file__))


def unit_from_init() -> str:
    """Return the text of the unit that `svcmesh init` has installed, or "" if there is none."""
    with suppress(OSError):
        text = read_limited(UNIT_FILE, SYSTEM_FILE).decode(errors="replace")
        return text if text.startswith(UNIT_MARK) else ""
    return ""


def unit_warning() -> str:
    """Return advice if the unit from `svcmesh init` is too old to keep and close the sockets."""
    unit = unit_from_init()
    if not unit or "RestartForceExitStatus=" in unit:
        return ""
    return (
        f"{UNIT_FILE} is from an earlier release, so lookups can fail while the agent restarts. "
        "Run `svcmesh init -update-unit` as root"
    )


def installation_failures() -> dict[str, str]:
    """Return an entry for `svcmesh doctor` if the program's files are gone."""
    if os.path.exists(__file__):
        return {}
    return {
        "program files": f"{_PACKAGE_DIRECTORY} was deleted, so features that this agent has not "
        "used yet fail: restart the agent"
    }


def is_caused_by_missing_files(error: BaseException) -> bool:
    """Return whether deleted or replaced program files explain an unexpected error."""
    if not (isinstance(error, ImportError) or installation_failures()):
        return False
    # The next run of the single file may restore the files. Python remembers that they are missing.
    importlib.invalidate_caches()
    return True
