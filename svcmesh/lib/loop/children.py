"""Programs that are run for us: they end with us, and have the limits that we were given.

An agent may open as many files as the system allows. The soft limit is kept low for programs that
use select(), or close every descriptor up to it. We do neither, and each waiting client costs one.
"""

import asyncio
import os
import resource
import signal
from asyncio.subprocess import Process
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final

from svcmesh.lib.loop.child_reaper import SHELL, guard, release
from svcmesh.lib.loop.threads import in_thread

WITH_LIMIT: Final = 'ulimit -Sn "$0" && exec "$@"'
"""Setting it between fork and exec would take a copy of our memory's tables, with all threads
stopped. Besides, the program is looked for by the shell: on a disk that hangs, only that hangs."""

KILLED_S: Final = 1.0
"""How long a killed program is waited for."""

_given: int | None = None
"""The soft limit at our start, once it is raised."""


def raise_descriptor_limit() -> None:
    """Use as many file descriptors as the system lets us."""
    global _given
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    _given = soft if _given is None else _given


async def start_child(command: Sequence[str], **options: Any) -> Process:  # noqa: ANN401 -- passed on
    """Start a program, with the options of `asyncio.create_subprocess_exec`.

    Raises:
        OSError, ValueError: It cannot be started.
    """
    # What is not there is started all the same, to learn why not.
    if _given is not None and await in_thread(partial(_are_there, SHELL, command[0])):
        command = [SHELL, "-c", WITH_LIMIT, str(_given), *command]
    return await asyncio.create_subprocess_exec(*command, **options)


@asynccontextmanager
async def running(
    command: Sequence[str],
    *,
    grace_s: float = 0.0,
    **options: Any,  # noqa: ANN401 -- passed on
) -> AsyncIterator[Process]:
    """Run a program that goes with the block, or with this process, and what it has started too.

    With `grace_s` it is asked to end first, and killed after that time.

    Raises:
        OSError, ValueError: It cannot be started.
    """
    process = await start_child(command, start_new_session=True, **options)
    guard(-process.pid)
    is_over = False
    try:
        yield process
        is_over = process.returncode is not None
    finally:
        if not is_over:
            steps = ((signal.SIGTERM, grace_s), (signal.SIGKILL, KILLED_S))
            for number, wait_s in steps if grace_s else steps[1:]:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, number)
                with suppress(TimeoutError):
                    await asyncio.wait_for(process.wait(), wait_s)
        release(-process.pid)


def _are_there(*programs: str) -> bool:
    from shutil import which  # it brings three ways to compress

    return all(which(program) for program in programs)
