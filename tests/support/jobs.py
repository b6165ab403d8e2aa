"""A job for tests of commands that stop a process group."""

from pathlib import Path


class CleanupJob:
    """A shell command that dies of SIGTERM at once, and whose child first cleans up."""

    def __init__(self, directory: Path) -> None:
        started, done = directory / "started", directory / "done"
        self.command = (
            f"""(trap "sleep 0.2; : >'{done}'; exit" TERM; : >'{started}'; """
            "while :; do sleep 0.05; done) >/dev/null 2>&1 & wait"
        )
        self.has_started, self.has_cleaned_up = started.exists, done.exists
