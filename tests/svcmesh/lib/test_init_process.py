"""A program as PID 1, in a PID namespace of its own."""

import os
import shutil
import subprocess
import sys

import pytest

AS_INIT = ("unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child")
START = """
import os, signal, subprocess, sys, time
from svcmesh.lib.init_process import fork_if_init
fork_if_init([signal.SIGTERM, signal.SIGHUP])
"""


def run(program: str, prefix: tuple[str, ...] = AS_INIT) -> subprocess.CompletedProcess[str]:
    if not shutil.which("unshare") or subprocess.run([*AS_INIT, "true"], check=False).returncode:
        pytest.skip("needs a PID namespace")
    command = [*prefix, sys.executable, "-c", START + program]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def test_orphans_are_reaped_and_own_children_keep_their_exit_status() -> None:
    result = run("""
script = "for n in 1 2 3; do sleep 0.05 >/dev/null & echo $!; done; exit 7"
shell = subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE)
for orphan in map(int, shell.stdout.read().split()):
    try:
        while True:
            os.kill(orphan, 0)  # This succeeds for a zombie.
            time.sleep(0.01)
    except ProcessLookupError:
        print("reaped")
sys.exit(shell.wait())
""")
    assert (result.returncode, result.stdout) == (7, "reaped\n" * 3)


def test_signals_are_forwarded_and_a_fatal_one_sets_the_exit_code() -> None:
    result = run("""
assert os.getpgid(0) == os.getpid()
assert os.getppid() == 1
assert signal.SIGHUP not in signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
os.kill(1, signal.SIGHUP)
assert signal.sigwaitinfo([signal.SIGHUP]).si_pid == 1
os.kill(1, signal.SIGTERM)
time.sleep(60)
""")
    assert result.returncode == 128 + 15, result.stderr


def test_other_process_does_not_fork() -> None:
    assert run("print(os.getppid())", prefix=()).stdout == f"{os.getpid()}\n"
