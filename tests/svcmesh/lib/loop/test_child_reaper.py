"""Child processes are terminated when their parent exits, even if it is killed."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.processes import wait_until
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
