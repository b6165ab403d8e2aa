"""Tests for `svcmesh lock`. Messages and exit codes were recorded from Consul 1.8.7."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from svcmesh.client import AsyncClient, ClientConfig
from tests.cli.conftest import Run, StubApi
from tests.interop.processes import wait_until
from tests.support.jobs import CleanupJob
from tests.support.patience import DEADLINE_S
from tests.support.pipes import LivenessPipe
from tests.svcmesh.client.fakes import AgentThread

HELD = "lk/test/.lock"


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[AgentThread]:
    subject = AgentThread()
    monkeypatch.setenv("SVCMESH_HTTP_ADDR", subject.fake.address)
    monkeypatch.setenv("SHELL", "/bin/sh")
    try:
        yield subject
        assert subject.fake.sessions == {}
    finally:
        subject.stop()
        subject.end()


def started(*args: str) -> subprocess.Popen[str]:
    """Start `svcmesh lock` in a subprocess."""
    return subprocess.Popen(
        [sys.executable, "-m", "svcmesh_cli", "lock", *args], text=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("args", "text"),
    [
        ((), "Key prefix and child command must be specified"),
        (("lk/test",), "Key prefix and child command must be specified"),
        (("-n=0", "lk/test", "true"), "Lock holder limit must be positive"),
    ],
)
def test_missing_or_invalid_argument_is_reported(
    run: Run, args: tuple[str, ...], text: str
) -> None:
    result = run("lock", *args)
    assert (result.status, result.out, result.err) == (1, "", f"{text}\n")


@pytest.mark.parametrize(
    ("args", "status"),
    [(("lk/test", "exit 3"), 0), (("-child-exit-code", "lk/test", "exit 3"), 2)],
)
def test_a_child_that_fails_is_reported(
    agent: AgentThread, run: Run, args: tuple[str, ...], status: int
) -> None:
    result = run("lock", f"-http-addr={agent.fake.address}", *args)
    assert (result.status, result.err) == (status, "Error running handler: exit status 3\n")


@pytest.mark.parametrize(
    ("places", "what"),
    [(1, f"lock at path: {HELD}"), (2, "semaphore (limit 2) at prefix: lk/test")],
)
def test_child_runs_with_the_lock_and_keys_are_cleaned_up(
    agent: AgentThread, tmp_path: Path, places: int, what: str
) -> None:
    child = (
        f"echo $CONSUL_LOCK_HELD; touch '{tmp_path}/up'; cat; "
        f"until [ -e '{tmp_path}/go' ]; do sleep 0.02; done"
    )
    command = started("-verbose", f"-n={places}", "lk/test", child)
    wait_until((tmp_path / "up").exists, what="the child runs")
    assert HELD in agent.fake.keys
    (tmp_path / "go").touch()
    out, err = command.communicate("not for the child\n", timeout=DEADLINE_S)
    assert (command.returncode, err) == (0, "")
    assert out.splitlines() == [
        f"Setting up {what}",
        "Attempting lock acquisition",
        "Starting handler",
        "true",
        "Child terminated, releasing lock",
        "Cleanup succeeded",
    ]
    assert agent.fake.keys == {}


@pytest.mark.slow
def test_pass_stdin_forwards_standard_input(agent: AgentThread) -> None:
    command = started("-pass-stdin", "lk/test", "cat")
    assert command.communicate("for the child", timeout=DEADLINE_S) == ("for the child", "")


@pytest.mark.slow
def test_child_that_shares_the_terminal_is_terminated(agent: AgentThread) -> None:
    line = [sys.executable, "-m", "svcmesh_cli", "lock", "-pass-stdin", "lk/test", "exec cat"]
    keyboard, terminal = (os.fdopen(one, "r+b", buffering=0) for one in os.openpty())
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with terminal, subprocess.Popen(line, stdin=terminal, text=True, **pipes) as command, keyboard:
        keyboard.write(b"typed\n")
        assert command.stdout.readline() == "typed\n"
        command.terminate()
        _, err = command.communicate(timeout=DEADLINE_S)
    assert err == "Error running handler: signal: terminated\n"


def test_waiting_for_a_held_lock_times_out(agent: AgentThread, run: Run) -> None:
    async def hold() -> None:
        agent.fake.write(HELD, flags=3304740253564472344, session="another")

    agent.do(hold)
    for name in ("timeout", "try"):
        address = f"-http-addr={agent.fake.address}"
        result = run("lock", address, f"-{name}=100ms", "lk/test", "echo late")
        text = "Shutdown triggered or timeout during lock acquisition\n"
        assert (result.status, result.out, result.err) == (1, "", text)


def test_lock_says_why_it_gives_up_on_a_silent_agent(agent, run, monkeypatch):
    impatient = partial(AsyncClient, config=ClientConfig(timeout_s=0.5))
    monkeypatch.setattr("cli.commands.lock.AsyncClient", impatient)
    agent.fake.answers.clear()
    result = run("lock", f"-http-addr={agent.fake.address}", "lk/test", "echo late")
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith("Lock acquisition failed: ")
    assert result.err.endswith(("no response within 0.5 s\n", "did not respond in time\n"))
    agent.fake.sessions.clear()  # The command never learned the session's ID.


@pytest.mark.slow
@pytest.mark.parametrize("is_deaf", [False, True])
def test_lost_lock_kills_the_child_and_its_descendants(
    agent: AgentThread, tmp_path: Path, is_deaf: bool
) -> None:
    trap = "trap '' TERM; " if is_deaf else ""
    inner = f"{trap}echo $$ > '{tmp_path}/pid'; while true; do sleep 0.1; done"
    (tmp_path / "inner").write_text(inner)
    command = started("lk/test", f"{trap}/bin/sh '{tmp_path}/inner' & wait; sleep 60")
    wait_until(lambda: (tmp_path / "pid").read_text().strip(), what="the child runs")

    async def end() -> None:
        agent.fake.end_session(*agent.fake.sessions)

    agent.do(end)
    _, err = command.communicate(timeout=DEADLINE_S)
    assert command.returncode == 1
    *_, reason, last = err.splitlines()
    assert reason.startswith(f"Error holding {HELD}: the session ")
    assert last == "Lock lost"
    pid = int((tmp_path / "pid").read_text())
    # The process has been reparented, so it may linger as a zombie.
    wait_until(lambda: not is_running(pid), what="the child is gone")


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGQUIT, signal.SIGUSR1])
def test_signal_terminates_the_child_and_releases_the_lock(
    agent: AgentThread, number: signal.Signals, tmp_path: Path
) -> None:
    with LivenessPipe(tmp_path / "pipe") as pipe:
        command = started("lk/test", f"exec sleep 600 >'{pipe.path}'")
        wait_until(lambda: pipe.is_held, what="the child runs")
        os.kill(command.pid, number)
        command.communicate(timeout=DEADLINE_S)
        assert not pipe.is_held
    assert agent.fake.keys == {}


@pytest.mark.parametrize("limit", [1, 2])
@pytest.mark.parametrize("prefix", ["lk/test/", "//lk//test", "lk/./other/../test"])
def test_every_spelling_of_a_prefix_uses_the_same_key(
    agent: AgentThread, run: Run, prefix: str, limit: int
) -> None:
    async def occupy() -> None:
        agent.fake.write(HELD)

    agent.do(occupy)
    result = run("lock", f"-http-addr={agent.fake.address}", f"-n={limit}", prefix, "true")
    assert f": {HELD}: the key does not belong to a " in result.err


@pytest.mark.slow
def test_job_under_a_shell_finishes_its_cleanup(agent: AgentThread, tmp_path: Path) -> None:
    job = CleanupJob(tmp_path)
    command = started("lk/test", job.command)
    wait_until(job.has_started, what="the job runs")
    command.terminate()
    command.communicate(timeout=DEADLINE_S)
    assert job.has_cleaned_up()


@pytest.mark.slow
def test_job_under_timeout_finishes_its_cleanup_before_the_lock_is_released(
    agent: AgentThread, tmp_path: Path
) -> None:
    # `timeout` passes the signal on, so the job ignores a second one.
    (tmp_path / "job").write_text(
        """trap 'trap "" TERM; sleep 0.2; : >done; exit' TERM
        : >started; while :; do sleep 0.05; done"""
    )
    command = started("lk/test", f"cd '{tmp_path}'; timeout 60 sh job >log 2>&1; echo next")
    wait_until((tmp_path / "started").exists, what="the job runs")
    command.terminate()
    assert command.communicate(timeout=DEADLINE_S)[0] == ""
    assert (tmp_path / "done").exists()


@pytest.mark.slow
def test_group_that_is_created_after_sigterm_is_killed_too(
    agent: AgentThread, tmp_path: Path
) -> None:
    with LivenessPipe(tmp_path / "pipe") as pipe:
        script = f"""cd '{tmp_path}'; trap 'timeout 100 sleep 100 >pipe 2>&1' TERM
            : >started; while :; do sleep 0.05; done"""
        command = started("lk/test", script)
        wait_until((tmp_path / "started").exists, what="the script runs")
        command.terminate()
        wait_until(lambda: pipe.is_held, what="the script runs its next command")
        command.communicate(timeout=DEADLINE_S)
        wait_until(lambda: not pipe.is_held, what="that command is gone")


SUPERVISOR = """
import os, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
if worker := os.fork():
    signal.sigwait([signal.SIGTERM])
    time.sleep(0.3)
    print("drained", flush=True)
    os.kill(worker, signal.SIGTERM)
    os.wait()
else:
    os.setpgrp()
    print("started", flush=True)
    signal.sigwait([signal.SIGTERM])
    print("stopped", flush=True)
"""


@pytest.mark.slow
def test_supervisor_stops_its_own_workers(agent: AgentThread) -> None:
    command = started("-shell=false", "lk/test", sys.executable, "-c", SUPERVISOR)
    assert command.stdout.readline() == "started\n"
    command.terminate()
    assert command.communicate(timeout=DEADLINE_S)[0] == "drained\nstopped\n"


@pytest.mark.slow
def test_sighup_under_nohup_leaves_the_child_running(agent: AgentThread) -> None:
    line = ["nohup", sys.executable, "-m", "svcmesh_cli", "lock", "-pass-stdin", "lk/test"]
    with subprocess.Popen(
        [*line, "echo started; cat"], text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as command:
        assert command.stdout is not None
        assert command.stdout.readline() == "started\n"
        status = Path(f"/proc/{command.pid}/status").read_text()
        ignored = int(status.partition("SigIgn:")[2].split()[0], 16)
        command.send_signal(signal.SIGHUP)
        assert command.communicate("finished", DEADLINE_S)[0] == "finished"
    assert ignored & 1 << signal.SIGHUP - 1


@pytest.mark.slow
def test_timeout_without_a_leader_ends_the_command(api: StubApi) -> None:
    api.answer("/v1/agent/self", {})
    api.answer("/v1/session/create", "No cluster leader", status=500)
    with started(f"-http-addr={api.address}", "-timeout=1ms", "lk/test", "true") as command:
        try:
            assert "No cluster leader" in command.communicate(timeout=DEADLINE_S)[1]
        finally:
            command.kill()
