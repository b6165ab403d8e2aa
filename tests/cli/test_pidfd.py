import os
import select
import subprocess
import sys

import pytest

from cli.pidfd import pidfd_open
from tests.support.kernel_features import needs_pidfd
from tests.support.patience import DEADLINE_S


@needs_pidfd
def test_descriptor_becomes_readable_when_the_process_exits():
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child,
        os.fdopen(pidfd_open(child.pid), "rb", buffering=0) as descriptor,
    ):
        assert select.select([descriptor], [], [], 0)[0] == []
        child.stdin.close()
        assert select.select([descriptor], [], [], DEADLINE_S)[0] == [descriptor]
    with pytest.raises(ProcessLookupError):
        pidfd_open(child.pid)


@pytest.mark.slow
@needs_pidfd
def test_command_needs_no_thread_to_wait_for_a_child_even_if_python_lacks_pidfds():
    program = """if True:
        import asyncio, os, threading
        from svcmesh.lib.loop.children import start_child
        from svcmesh_cli.main import main

        async def run_child():
            return await (await start_child(["sh", "-c", "exit 7"])).wait()

        vars(os).pop("pidfd_open", None)
        main()
        threading.Thread.start = None
        raise SystemExit(asyncio.run(run_child()))
    """
    assert subprocess.run([sys.executable, "-c", program, "version"], check=False).returncode == 7
