"""Detects that the program's files were deleted while it runs.

The single file runs from a cache directory, which an operator may clear. Loaded modules keep
working, but the modules and files that the agent loads on first use are gone.
"""

import importlib
import os
from typing import Final

RESTART_NEEDED: Final = (
    "the svcmesh installation changed after this agent started: restart the agent"
)
_PACKAGE_DIRECTORY: Final = os.path.dirname(os.path.dirname(__file__))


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
