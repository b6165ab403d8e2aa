"""Child processes are terminated when their parent exits, even if it is killed."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.interop.processes import wait_until
from tests.support.jobs import DETACHING, Worker
from tests.support.pipes import LivenessPipe

RUN = """
import asyncio, sys
from svcmesh.lib.loop.children import managed_child

async def run(*command):
    async with managed_child(command) as child:
        print("guarded", flush=True)
        await child.wait()

async def main():
    await run("/bin/true")
    await run("/bin/sh", "-c", sys.argv[1])

asyncio.run(main())
"""


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGUSR1])
def test_process_group_is_terminated_when_the_parent_is_killed(
    number: signal.Signals, tmp_path: Path
) -> None:
    with LivenessPipe(tmp_path / "pipe") as pipe:
        script = f"sleep 600 >'{pipe.path}' & wait"
        parent = subprocess.Popen(
            [sys.executable, "-c", RUN, script],
            cwd=Path(__file__).parents[4],
            stdout=subprocess.PIPE,
        )
        assert parent.stdout is not None
        # A running child may not have been registered with the reaper yet.
        assert [parent.stdout.readline() for _ in range(2)] == [b"guarded\n"] * 2
        wait_until(lambda: pipe.is_held, what="the program runs")
        parent.send_signal(number)
        assert parent.wait() == -number
        parent.stdout.close()
        wait_until(lambda: not pipe.is_held, what="the program is gone")


REGISTER = """
import subprocess, sys
from svcmesh.lib.loop import child_reaper

child_reaper.SHELL, shared, *scripts = sys.argv[1:]
child_reaper.register_child(subprocess.Popen(shared, shell=True).pid)
for script in scripts:
    child_reaper.register_child(-subprocess.Popen(script, shell=True, start_new_session=True).pid)
print("guarded", flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["dash", "bash", "busybox"])
def test_guard_stops_whole_jobs_and_nothing_else(shell, tmp_path):
    if not (program := shutil.which(shell)):
        pytest.skip(f"{shell} is not installed")
    (tmp_path / "sh").symlink_to(program)
    scripts = [*DETACHING.values(), "trap : TERM; timeout 600 {}; :"]
    with ExitStack() as stack:
        shared, neighbor, daemon, *jobs = (
            stack.enter_context(Worker(tmp_path / str(index))) for index in range(3 + len(scripts))
        )
        deaf = stack.enter_context(Worker(tmp_path / "deaf", ignores_sigterm=True))
        commands = [
            f"{shared.command}; :",
            f"setsid -f {daemon.command}; sleep 600",
            f"setsid {deaf.command}; :",
            *(script.format(job.command) for script, job in zip(scripts, jobs, strict=True)),
        ]
        # The neighbor has the group and the session of the guard's owner, and of the first job.
        owner = [
            "sh",
            "-c",
            f'{neighbor.command} & exec "$@"',
            "sh",
            sys.executable,
            "-c",
            REGISTER,
        ]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(
            [*owner, tmp_path / "sh", *commands], start_new_session=True, **pipes
        ) as parent:
            assert parent.stdout.readline() == b"guarded\n"
            for worker in (shared, neighbor, daemon, deaf, *jobs):
                worker.wait_until_started()
            os.kill(jobs[1].pid, signal.SIGSTOP)
            parent.kill()
        for worker in (shared, deaf, *jobs):
            worker.wait_until_gone()
        assert [worker.has_cleaned_up for worker in (shared, *jobs)] == [True] * (1 + len(jobs))
        assert (neighbor.is_running, daemon.is_running) == (True, True)


@pytest.mark.slow
def test_guard_stops_the_group_of_a_job_on_a_host_without_grep_and_sed(tmp_path):
    (tmp_path / "sleep").symlink_to(shutil.which("sleep"))
    register = f"import os; os.defpath = {str(tmp_path)!r}{REGISTER}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with Worker(tmp_path / "shared") as shared, Worker(tmp_path / "job") as job:
        commands = (f"exec {shared.command}", f"{job.command}; :")
        with subprocess.Popen(
            [sys.executable, "-c", register, "/bin/sh", *commands], **pipes
        ) as owner:
            assert owner.stdout.readline() == b"guarded\n"
            for worker in shared, job:
                worker.wait_until_started()
            owner.kill()
        for worker in shared, job:
            worker.wait_until_gone()
        assert (shared.has_cleaned_up, job.has_cleaned_up) == (True, True)
