"""Jobs for tests of commands that stop their child processes."""

import os
import signal
from contextlib import suppress
from pathlib import Path

from tests.interop.processes import wait_until
from tests.support.pipes import LivenessPipe

DETACHING = {
    "own group": "timeout 600 {}; :",
    "own session": "setsid {}; :",
    "own session below an own group": "timeout 600 setsid -w {}; :",
    "orphaned group": "(timeout 600 {} &); sleep 600",
    "orphan in a descendant's session": "setsid sh -c '(timeout 600 {} &); sleep 600'; :",
}
"""Shell commands that run a program outside the shell's process group, but not as a daemon."""


class CleanupJob:
    """A shell command that dies of SIGTERM at once, and whose child first cleans up."""

    def __init__(self, directory: Path) -> None:
        started, done = directory / "started", directory / "done"
        self.command = (
            f"""(trap "sleep 0.2; : >'{done}'; exit" TERM; : >'{started}'; """
            "while :; do sleep 0.05; done) >/dev/null 2>&1 & wait"
        )
        self.has_started, self.has_cleaned_up = started.exists, done.exists


class Worker:
    """A script that runs until SIGTERM, and then cleans up. The end of the block kills it.

    Its process has a name that imitates the fields of `/proc/PID/stat`.
    """

    def __init__(self, directory: Path, *, ignores_sigterm: bool = False) -> None:
        directory.mkdir()
        self._directory = directory
        self._pipe = LivenessPipe(directory / "pipe")
        shell = directory / "x) S 1 1 1\n) y"
        shell.symlink_to("/bin/sh")
        on_sigterm = "" if ignores_sigterm else 'trap "" TERM; sleep 0.1; : >done; exit'
        (directory / "work").write_text(
            f"trap '{on_sigterm}' TERM; exec 3>pipe; echo $$ >pid; while :; do sleep 0.05; done"
        )
        (directory / "start").write_text(
            f"cd '{directory}'; exec '{shell}' work </dev/null >/dev/null 2>&1"
        )
        self.command = f"sh {directory}/start"

    def __enter__(self) -> Worker:
        self._pipe.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_running:
            # The script's `sleep` keeps the pipe open for a moment after the script has ended.
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)
        self._pipe.__exit__()

    @property
    def pid(self) -> int:
        return int((self._directory / "pid").read_text())

    @property
    def is_running(self) -> bool:
        return self._pipe.is_held

    @property
    def has_cleaned_up(self) -> bool:
        return (self._directory / "done").exists()

    def wait_until_started(self) -> None:
        wait_until((self._directory / "pid").read_text, what="the start of the worker")

    def wait_until_gone(self) -> None:
        wait_until(lambda: not self.is_running, what="the end of the worker")
