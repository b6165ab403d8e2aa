"""Detection of the systemd sandbox, which the agent's child processes inherit."""

import os
from typing import Final

SANDBOX_VARIABLE: Final = "SVCMESH_SANDBOX"
"""An environment variable, set by the systemd unit: the drop-in file that relaxes the sandbox."""


def sandbox_drop_in() -> str:
    """Return the path of the systemd drop-in that relaxes the sandbox, or "" if not sandboxed."""
    return os.environ.get(SANDBOX_VARIABLE, "")


def with_sandbox_hint(failure: str) -> str:
    """Return a child process's failure message, with a hint added if the agent is sandboxed.

    The hint names the systemd sandbox as a possible cause. It is added whatever the message says,
    because a program that cannot see a process or a file fails exactly as if that did not exist,
    often without any output.
    """
    if not (drop_in := sandbox_drop_in()):
        return failure
    hint = (
        "(the agent's systemd sandbox hides other users' processes, /home and /tmp, and blocks "
        f"privileges: if that is why, see {drop_in})"
    )
    return f"{failure.rstrip()}\n{hint}".lstrip()
