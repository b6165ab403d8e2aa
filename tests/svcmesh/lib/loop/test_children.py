"""Child processes get the agent's original file descriptor limit."""

import asyncio
import gc
import os
import resource
from asyncio.subprocess import PIPE
from collections.abc import Iterator

import pytest

from svcmesh.lib.loop import children
from svcmesh.lib.loop.children import managed_child, raise_descriptor_limit, start_child
from tests.support.jobs import CleanupJob, Worker
from tests.support.patience import until


@pytest.fixture(autouse=True)
def limit(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Simulate starting this process with a low soft limit."""
    monkeypatch.setattr(children, "_original_soft_limit", None)
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (300, before[1]))
    yield 300
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


async def output(*command: str) -> str:
    child = await start_child(command, stdout=PIPE)
    return (await child.communicate())[0].decode()


@pytest.mark.parametrize("prlimit", [children.PRLIMIT, "/nonexistent"])
def test_child_gets_the_original_descriptor_limit(
    limit: int, prlimit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(children, "PRLIMIT", prlimit)
    raise_descriptor_limit()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert soft == hard
    command = ("sh", "-c", 'echo "$0 $(ulimit -Sn)"', "it's  $HOME")
    assert asyncio.run(output(*command)) == f"it's  $HOME {limit}\n"


def test_missing_program_raises_file_not_found() -> None:
    raise_descriptor_limit()
    with pytest.raises(FileNotFoundError, match="/nonexistent"):
        asyncio.run(output("/nonexistent"))


async def test_pipe_of_a_killed_child_is_closed_although_another_process_holds_it() -> None:
    async with managed_child(["sleep", "600"], stdout=PIPE) as child:
        other_writer = os.open(f"/proc/{child.pid}/fd/1", os.O_WRONLY)
    try:
        assert await asyncio.wait_for(child.stdout.read(), 10) == b""
    finally:
        os.close(other_writer)


def test_child_gets_variables_with_any_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("app.mode", "on")
    raise_descriptor_limit()
    assert asyncio.run(output("printenv", "app.mode")) == "on\n"


async def test_job_under_a_shell_finishes_its_cleanup_after_sigterm(tmp_path) -> None:
    job = CleanupJob(tmp_path)
    async with managed_child(["sh", "-c", job.command], grace_s=60):
        await until(job.has_started)
    assert job.has_cleaned_up()


@pytest.mark.parametrize(
    ("command", "total_bytes"),
    [(["cat"], 1_000_003), (["printf", "end"], 3)],
    ids=["read", "unread"],
)
async def test_large_input_does_not_block_reading_the_end_of_the_output(
    command, total_bytes, caplog
):
    tail = bytearray()
    async with managed_child(command, stdin=PIPE, stdout=PIPE) as child:
        sending = children.send_input(child, bytes(1_000_000) + b"end")
        reading = children.read_tail(child.stdout, tail, 3)
        assert await asyncio.gather(sending, reading) == [None, total_bytes]
        assert await child.wait() == 0
    del child
    gc.collect(1)
    assert (tail, caplog.messages) == (b"end", [])


@pytest.mark.parametrize(("ending", "is_stopped"), [("kill -KILL $$", True), ("exit 3", False)])
async def test_job_is_stopped_if_a_signal_kills_its_shell(ending, is_stopped, tmp_path):
    with Worker(tmp_path / "job") as job:
        script = f"timeout 600 {job.command} & read _; {ending}"
        async with managed_child(["sh", "-c", script], grace_s=60, stdin=PIPE) as child:
            job.wait_until_started()
            await child.communicate(b"\n")
        assert job.has_cleaned_up == is_stopped


async def test_id_of_a_session_that_has_ended_gets_no_signal(monkeypatch):
    forgotten, sent = [], []
    unregister = children.unregister_child
    monkeypatch.setattr(children, "SESSION_POLL_S", 0.01)
    monkeypatch.setattr(
        children, "unregister_child", lambda one: (unregister(one), forgotten.append(one))
    )

    async def fail_after_the_child_has_ended():
        async with managed_child(["sleep", "0.05"]) as child:
            await until(lambda: forgotten == [-child.pid])
            monkeypatch.setattr(os, "kill", lambda *args: sent.append(args))
            raise LookupError

    with pytest.raises(LookupError):
        await fail_after_the_child_has_ended()
    assert (len(forgotten), sent) == (1, [])
