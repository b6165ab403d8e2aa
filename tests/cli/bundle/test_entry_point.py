"""The bundle's entry point exits as Python normally does, although it skips the teardown."""

import subprocess
import sys

import pytest

SCRIPT = """
import atexit, runpy, sys, threading, svcmesh_cli.main

def main():
    atexit.register(print, "handler")
    threading.Thread(target=lambda: (threading.main_thread().join(), print("thread"))).start()
    print("command", *sys.argv[1:])
    {ending}

svcmesh_cli.main.main = main
runpy.run_module("svcmesh_cli.bundle", run_name="__main__", alter_sys=True)
"""


@pytest.mark.parametrize(
    ("ending", "status"), [("return 0", 0), ("return 3", 3), ("sys.exit(4)", 4), ("1 / 0", 1)]
)
def test_exit_keeps_the_status_output_threads_and_handlers(ending: str, status: int) -> None:
    command = [sys.executable, "-E", "-c", SCRIPT.format(ending=ending), "launcher", "members"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (status, "command members\nthread\nhandler\n")
    assert bool(done.stderr) is (status == 1)
