"""Which processes `svcmesh lock` stops, and which it leaves alone."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from svcmesh.lib.loop.orphans import ADOPTION_POLL_S
from tests.interop.processes import wait_until
from tests.support.jobs import DETACHING, Worker
from tests.support.patience import DEADLINE_S
from tests.svcmesh.client.fakes import AgentThread

pytestmark = pytest.mark.slow

SVCMESH = (sys.executable, "-m", "svcmesh_cli")
WITHOUT_CAP_KILL = ("setpriv", "--bounding-set=-kill")


@pytest.fixture
def agent(monkeypatch):
    subject = AgentThread()
    monkeypatch.setenv("SVCMESH_HTTP_ADDR", subject.fake.address)
    monkeypatch.setenv("SHELL", "/bin/sh")
    yield subject
    subject.stop()
    subject.end()


@pytest.fixture
def worker(tmp_path):
    """A function that creates a `Worker` with the given name."""
    with ExitStack() as stack:
        yield lambda name, **options: stack.enter_context(Worker(tmp_path / name, **options))


@contextmanager
def lock(script, *flags, prefix=(), stdin=subprocess.PIPE):
    line = [*prefix, *SVCMESH, "lock", *flags, "jobs/one", script]
    pipes = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(line, text=True, start_new_session=True, **pipes) as command:
        try:
            yield command
        finally:
            command.kill()


def parent_of(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


@pytest.mark.parametrize("ending", ["lost", "interrupted", "killed", "child killed"])
def test_everything_that_the_child_has_started_gets_sigterm(agent, worker, ending):
    scripts = [*DETACHING.values(), "setsid -f {}", "env -i setsid -f {}"]
    jobs = [worker(str(index)) for index in range(len(scripts))]
    parts = [f"({one.format(job.command)}) &" for one, job in zip(scripts, jobs, strict=True)]
    with lock(f"echo $$; {' '.join(parts)} wait") as command:
        shell = int(command.stdout.readline())
        for job in jobs:
            job.wait_until_started()
        if ending == "lost":

            async def end_session():
                agent.fake.end_session(*agent.fake.sessions)

            agent.do(end_session)
        elif ending == "interrupted":
            command.terminate()
        elif ending == "child killed":
            os.kill(shell, signal.SIGKILL)
        else:
            time.sleep(4 * ADOPTION_POLL_S)  # Nothing shows when the guard knows the daemons.
            command.kill()
            for job in jobs:
                job.wait_until_gone()
        command.wait(DEADLINE_S)
        assert [job.has_cleaned_up for job in jobs] == [True] * len(jobs)


def test_lock_is_held_until_a_daemon_that_ignores_sigterm_is_killed(agent, worker):
    daemon = worker("daemon", ignores_sigterm=True)
    with lock(f"setsid -f {daemon.command}; sleep 600") as command:
        daemon.wait_until_started()
        command.terminate()
        wait_until(lambda: not agent.fake.sessions, what="the release")
        assert not Path(f"/proc/{daemon.pid}").exists()


@pytest.mark.parametrize("status", [0, 3])
def test_child_that_exits_by_itself_leaves_its_daemon_running(agent, worker, status):
    daemon = worker("daemon")
    with lock(f"setsid -f {daemon.command}; read _; exit {status}", "-pass-stdin") as command:
        daemon.wait_until_started()
        time.sleep(2 * ADOPTION_POLL_S)
        command.communicate("\n", DEADLINE_S)
    time.sleep(0.5)  # The guard shell would act by now.
    assert (daemon.is_running, agent.fake.sessions) == (True, {})


def test_orphan_that_has_ended_is_reaped(agent):
    script = "pid=$(sleep 0.1 >/dev/null & echo $!); while kill -0 $pid; do sleep 0.05; done"
    with lock(script) as command:
        assert command.wait(DEADLINE_S) == 0


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_children_from_before_the_exec_and_their_orphans_get_no_signal(
    agent, worker, number, tmp_path
):
    others = helper, orphan, daemon = worker("helper"), worker("orphan"), worker("daemon")
    jobs = [worker(name) for name in ("variable", "limit", "session")]
    no_variable, no_limit = "env -i", "prlimit --locks=unlimited:"
    before = f"""{helper.command} &
        (until [ -e {tmp_path}/go ]; do sleep 0.05; done
        {orphan.command} & CONSUL_LOCK_HELD=true setsid -f {daemon.command}) &
        exec "$@"
    """
    script = f"""{no_limit} setsid -f {jobs[0].command}; {no_variable} setsid -f {jobs[1].command}
        ({no_limit} {no_variable} timeout 600 {jobs[2].command} &)
        : >{tmp_path}/go; sleep 600"""
    with lock(script, prefix=("sh", "-c", before, "sh")) as command:
        for one in (*others, *jobs):
            one.wait_until_started()
        wait_until(lambda: parent_of(daemon.pid) == command.pid, what="the adoption")
        time.sleep(4 * ADOPTION_POLL_S)
        command.send_signal(number)
        for job in jobs:
            job.wait_until_gone()
        command.wait(DEADLINE_S)
    assert [one.has_cleaned_up for one in jobs] == [True] * 3
    assert [one.is_running and not one.has_cleaned_up for one in others] == [True] * 3


def test_job_on_a_terminal_is_stopped_without_the_other_members_of_its_group(agent, worker):
    neighbor, job, daemon = worker("neighbor"), worker("job"), worker("daemon")
    prefix = ("sh", "-c", f'({neighbor.command} &); exec "$@"', "sh")
    script = f"setsid -f {daemon.command}; {job.command}; :"
    keyboard, terminal = (os.fdopen(one, "r+b", buffering=0) for one in os.openpty())
    with keyboard, terminal, lock(script, "-pass-stdin", prefix=prefix, stdin=terminal) as command:
        for one in neighbor, job, daemon:
            one.wait_until_started()
        command.terminate()
        command.wait(DEADLINE_S)
    assert (job.has_cleaned_up, daemon.has_cleaned_up, neighbor.is_running) == (True, True, True)


def test_ctrl_c_stops_the_daemon_of_a_child_that_traps_it_and_exits(agent, worker):
    daemon = worker("daemon")
    script = f"trap 'exit 0' INT; setsid -f {daemon.command}; echo; read _"
    keyboard, terminal = (os.fdopen(one, "r+b", buffering=0) for one in os.openpty())
    prefix = ("env", "--default-signal=INT")
    with keyboard, terminal, lock(script, "-pass-stdin", prefix=prefix, stdin=terminal) as command:
        command.stdout.readline()
        daemon.wait_until_started()
        os.killpg(command.pid, signal.SIGINT)
        command.wait(DEADLINE_S)
    assert daemon.has_cleaned_up


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to start another user's process")
@pytest.mark.parametrize("ending", ["second signal", "exit"])
@pytest.mark.parametrize("script", ["setsid -f {}; sleep 600", "exec {}"], ids=["daemon", "child"])
def test_lock_is_held_while_a_process_cannot_be_killed(agent, script, ending):
    as_nobody = "setpriv --reuid=65534 sh -c 'echo $$; exec sleep 600 >/dev/null 2>&1'"
    with lock(script.format(as_nobody), prefix=WITHOUT_CAP_KILL) as command:
        pid = int(command.stdout.readline())
        try:
            command.terminate()
            assert f"cannot be killed: {pid}. " in command.stderr.readline()
            assert agent.fake.sessions
            if ending == "second signal":
                command.terminate()
                command.wait(DEADLINE_S)
        finally:
            os.kill(pid, signal.SIGKILL)
        assert "Traceback" not in command.communicate(timeout=DEADLINE_S)[1]
    assert not agent.fake.sessions
