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


DAMAGED = """
import runpy, sys

class Damaged:
    def find_spec(name, *_):
        if name == "svcmesh_cli.main":
            raise {error}

sys.meta_path.insert(0, Damaged)
sys.prefix = sys.argv[1]
runpy.run_module("svcmesh_cli.bundle", run_name="__main__", alter_sys=True)
"""


@pytest.mark.parametrize(
    "error",
    [
        "ImportError('gone')",
        "EOFError('marshal data too short')",
        "FileNotFoundError(2, '', sys.prefix + '/a')",
    ],
)
def test_damaged_copy_names_the_directory_to_delete(tmp_path, error: str) -> None:
    copy = tmp_path / f"svcmesh-{'0' * 32}"
    command = [sys.executable, "-E", "-c", DAMAGED.format(error=error), copy]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert f"Delete {copy}," in done.stderr
