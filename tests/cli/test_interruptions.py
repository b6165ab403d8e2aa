"""An interrupted command warns that its operation may still complete, and how to check."""

import signal
import socket
import subprocess
import sys
from contextlib import contextmanager

import psutil
import pytest

from tests.interop.processes import wait_until

PROGRAM = """
import signal; signal.signal(signal.SIGINT, signal.default_int_handler)
from svcmesh_cli.main import main; raise SystemExit(main())
"""
COMMANDS = {
    "operator raft recover": "The recovery may still complete. Do not start the former servers",
    "snapshot restore s.snap": "The restore may still complete. To check",
}


@contextmanager
def waiting_command(command, directory):
    """Yield the command's process and the connection on which it has sent its write."""
    (directory / "s.snap").write_bytes(b"content")
    with socket.create_server(("127.0.0.1", 0)) as agent:
        agent.settimeout(60)
        address = f"-http-addr=127.0.0.1:{agent.getsockname()[1]}"
        arguments = [sys.executable, "-c", PROGRAM, *command.split(), address]
        with subprocess.Popen(
            arguments, cwd=directory, stderr=subprocess.PIPE, text=True
        ) as process:
            while True:
                with agent.accept()[0] as connection:
                    if connection.recv(4096).startswith(b"PUT"):
                        yield process, connection
                        return


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, -15)])
def test_interrupted_command_warns(command, number, status, tmp_path):
    with waiting_command(command, tmp_path) as (process, _):
        # Python does not interrupt a blocking call for a signal that arrives just before it.
        state = psutil.Process(process.pid).status
        wait_until(lambda: state() == psutil.STATUS_SLEEPING, what="the command waits")
        process.send_signal(number)
        assert COMMANDS[command] in process.communicate(timeout=60)[1]
        assert process.returncode == status


@pytest.mark.parametrize("command", COMMANDS)
def test_command_that_loses_its_connection_warns(command, tmp_path):
    with waiting_command(command, tmp_path) as (process, connection):
        connection.close()
        assert COMMANDS[command] in process.communicate(timeout=60)[1]
        assert process.returncode == 1


def test_refused_recovery_does_not_warn(run, api):
    api.answer("/v1/operator/raft/recover", "recovery is not needed", status=500)
    result = run("operator", "raft", "recover")
    assert result.status == 1
    assert "may still complete" not in result.err
