"""Detection of the systemd sandbox, which the agent's child processes inherit."""

import os
from typing import Final

SANDBOX_VARIABLE: Final = "SVCMESH_SANDBOX"
"""Set by the systemd unit to the path of the drop-in that relaxes the sandbox."""


def sandbox_drop_in() -> str:
    """Return the path of the drop-in that relaxes the sandbox, or "" outside the sandbox."""
    return os.environ.get(SANDBOX_VARIABLE, "")


def with_sandbox_hint(failure: str) -> str:
    """Append the sandbox as a possible cause to the failure message of a child process.

    The message is not inspected: a program that cannot see a process or a file fails exactly as if
    it did not exist, often without any output.
    """
    if not (drop_in := sandbox_drop_in()):
        return failure
    hint = (
        "(the agent's systemd sandbox hides other users' processes, /home and /tmp, and blocks "
        f"privileges: if that is why, see {drop_in})"
    )
    return f"{failure.rstrip()}\n{hint}".lstrip()
