"""`svcmesh lock`: a program that runs only while a lock is held."""

import asyncio
import os
import signal
from asyncio.subprocess import DEVNULL, Process
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from cli.client import ACCESS, Client, agent_itself
from cli.errors import CommandError
from cli.flags import command, flag
from cli.output import say
from cli.subprocesses import ENDING_SIGNALS, GRACE_S, child_command, how_ended, start_failure
from svcmesh.client.asynchronous import AsyncClient
from svcmesh.client.errors import ClientError, DeadlineExceededError, LockLostError
from svcmesh.client.lock_lease import LockConfig
from svcmesh.client.locks import Lock
from svcmesh.lib.loop.child_reaper import guard, release
from svcmesh.net.api_connection import ApiConnection

CHILD_FAILED_STATUS: Final = 2


@dataclass(frozen=True, kw_only=True, slots=True)
class _Job:
    prefix: str
    child: Sequence[str]
    limit: int
    wait_s: float | None
    config: LockConfig
    passes_stdin: bool
    is_verbose: bool

    def say(self, text: str) -> None:
        if self.is_verbose:
            say(text)


@command(arguments="prefix child...")
def lock(
    args: tuple[str, ...],
    access: ApiConnection = ACCESS,
    child_exit_code: bool = flag("Exit with 2 when the child has failed."),
    monitor_retry: int = flag(
        "How many more times to look at the lock, a second apart, when the agent fails to say "
        "whether it is still ours. The end of the session's time is not waited for.",
        "int",
        default="3",
    ),
    n: int = flag(
        "How many may hold the lock at a time: with more than one, it is a semaphore.",
        "int",
        default="1",
    ),
    name: str | None = flag("Name of the session. Default: made of the child and the prefix."),
    pass_stdin: bool = flag("Give our standard input to the child."),
    shell: bool = flag("Run the child by the shell of SHELL.", default="true"),
    timeout: float | None = flag(
        "How long to wait for the lock. Default: as long as it takes.",
        "duration",
        names=("timeout", "try"),
    ),
    verbose: bool = flag("Say what happens."),
) -> int:
    """Run a program while holding a lock, which keeps others with the same prefix waiting.

    When the lock is lost, or cannot be said to be held any more, the child gets SIGTERM, with all
    that it has started, and five seconds later SIGKILL; the exit status is 1. The lock is lost
    before anybody else can have it, also when no agent answers.
    """
    if len(args) < 2:
        raise CommandError("Key prefix and child command must be specified")
    if n <= 0:
        raise CommandError("Lock holder limit must be positive")
    prefix, child = args[0].removeprefix("/"), list(args[1:])
    text = " ".join(child)
    if monitor_retry < 0:
        raise CommandError("Number for 'monitor-retry' must be >= 0")
    if timeout is not None and timeout < 0:
        raise CommandError("Timeout must be positive")
    job = _Job(
        prefix=prefix,
        child=child_command(child, by_shell=shell),
        limit=n,
        wait_s=timeout or None,
        config=LockConfig(
            name=name or f"svcmesh lock for '{text}' at '{prefix}'",
            monitor_retries=monitor_retry,
            removes_key=True,
        ),
        passes_stdin=pass_stdin,
        is_verbose=verbose,
    )
    agent_itself(Client(access))
    has_failed = asyncio.run(_run(job, access))
    return CHILD_FAILED_STATUS if has_failed and child_exit_code else 0


async def _run(job: _Job, access: ApiConnection) -> bool:
    """Whether the child has failed.

    Raises:
        CommandError: The lock was not to be had, or was lost.
    """
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in ENDING_SIGNALS:
        loop.add_signal_handler(number, ended.set)
    # Stopped by the terminal, we would lose the lock, and the child would go on.
    loop.add_signal_handler(signal.SIGTSTP, lambda: None)
    async with AsyncClient(access) as client:
        key = f"{job.prefix}/.lock"
        if job.limit == 1:
            job.say(f"Setting up lock at path: {key}")
            held = client.lock(key, config=job.config, wait_s=job.wait_s)
        else:
            job.say(f"Setting up semaphore (limit {job.limit}) at prefix: {job.prefix}")
            held = client.semaphore(job.prefix, job.limit, config=job.config, wait_s=job.wait_s)
        await _acquire(job, held, ended)
        error: CommandError | None = None
        has_failed = False
        try:
            has_failed = await _run_child(job, held, ended)
        except CommandError as failure:
            error = failure
        was_held = held.is_held
        with suppress(LockLostError):
            await held.__aexit__(None, None, None)
        if error is not None:
            raise error
        if not was_held:
            raise CommandError("Lock lost")
        job.say("Cleanup succeeded" if held.is_removed else "Cleanup aborted, lock in use")
        return has_failed


async def _acquire(job: _Job, held: Lock, ended: asyncio.Event) -> None:
    job.say("Attempting lock acquisition")
    waiting = asyncio.create_task(held.__aenter__())
    stopping = asyncio.create_task(ended.wait())
    await asyncio.wait([waiting, stopping], return_when=asyncio.FIRST_COMPLETED)
    stopping.cancel()
    if not waiting.done():
        waiting.cancel()
    try:
        await waiting
    except asyncio.CancelledError:
        raise CommandError("Shutdown triggered during lock acquisition") from None
    except DeadlineExceededError as error:
        if error.__cause__ is None:
            text = "Shutdown triggered or timeout during lock acquisition"
            raise CommandError(text) from None
        raise CommandError(f"Lock acquisition failed: {error.__cause__}") from None
    except ClientError as error:
        raise CommandError(f"Lock acquisition failed: {error}") from None


async def _run_child(job: _Job, held: Lock, ended: asyncio.Event) -> bool:
    """Whether the child has failed.

    Raises:
        CommandError: It was not started.
    """
    job.say("Starting handler")
    shares_terminal = job.passes_stdin and os.isatty(0)
    try:
        child = await asyncio.create_subprocess_exec(
            *job.child,
            env={**os.environ, "CONSUL_LOCK_HELD": "true"},
            stdin=None if job.passes_stdin else DEVNULL,
            # In a group of its own, so that what it starts can be ended with it. One that reads
            # from the terminal has to stay in ours.
            start_new_session=not shares_terminal,
        )
    except OSError as error:
        say(start_failure(job.child, error), err=True)
        return True
    target = child.pid if shares_terminal else -child.pid
    guard(target)
    waits = [asyncio.create_task(each) for each in (child.wait(), held.lost.wait(), ended.wait())]
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for each in waits[1:]:
            each.cancel()
    if child.returncode is None:
        why = "Lock lost" if held.lost.is_set() else "Shutdown triggered"
        job.say(f"{why}, killing child")
        await _end_child(job, child, target)
    job.say("Child terminated, releasing lock")
    await waits[0]
    release(target)
    if child.returncode:
        say(f"Error running handler: {how_ended(child.returncode)}", err=True)
    return bool(child.returncode)


async def _end_child(job: _Job, child: Process, target: int) -> None:
    """End a child, and what it has started unless that shares our terminal (see kill(2))."""

    def send(number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.kill(target, number)

    job.say(f"Terminating child pid {child.pid}")
    send(signal.SIGTERM)
    with suppress(TimeoutError):
        async with asyncio.timeout(GRACE_S):
            await child.wait()
    if child.returncode is None:
        job.say(f"Child {child.pid} does not end: killing it")
    # Also when the child itself is gone: one that it started may have ignored the request.
    send(signal.SIGKILL)
    await child.wait()
