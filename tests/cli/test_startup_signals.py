"""Signals that reach `svcmesh` before it is running, or while an agent exits."""

import json
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.interop.processes import wait_until

AS_INIT = ("unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child")
SIGNAL_AT_IMPORT = """
import os, sys
def on_event(event, args):
    if event == "import" and args[0] == "click":
        os.kill(os.getpid(), {number})
sys.addaudithook(on_event)
"""
FLAGS = ("-dev", "-http-port=-1", "-dns-port=-1", "-grpc-port=-1", "-serf-wan-port=-1")


@contextmanager
def agent(log, preamble, *flags, prefix=()):
    program = f"{preamble}\nfrom svcmesh_cli.main import main; raise SystemExit(main())"
    command = [*prefix, sys.executable, "-c", program, "agent", *FLAGS, *flags]
    command += ["-serf-lan-port=0", "-server-port=0"]
    with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.slow
def test_sighup_during_imports_causes_a_reload_after_startup(tmp_path):
    log = tmp_path / "log"
    with agent(log, SIGNAL_AT_IMPORT.format(number=signal.SIGHUP)) as process:
        wait_until(lambda: "reload" in log.read_text() or process.poll(), what=log.read_text)
        assert process.poll() is None


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("prefix", [(), AS_INIT])
def test_stop_signal_during_imports_ends_the_process_quietly(tmp_path, number, prefix):
    if prefix and (not shutil.which("unshare") or subprocess.run([*prefix, "true"]).returncode):
        pytest.skip("needs a PID namespace")
    with agent(tmp_path / "log", SIGNAL_AT_IMPORT.format(number=number), prefix=prefix) as process:
        assert process.wait(60) == (128 + number if prefix else -number)
    assert (tmp_path / "log").read_text() == ""


@pytest.mark.slow
def test_stop_signal_does_not_wait_for_a_join_that_hangs(tmp_path):
    preamble = "from svcmesh.agent import process; process.START_GRACE_S = 0"
    with (
        socket.create_server(("127.0.0.1", 0)) as peer,
        agent(tmp_path / "log", preamble, f"-join=127.0.0.1:{peer.getsockname()[1]}") as process,
    ):
        peer.settimeout(60)
        with peer.accept()[0]:
            process.terminate()
            assert process.wait(60) == 0
    assert "before startup was complete" in (tmp_path / "log").read_text()


@pytest.mark.slow
def test_agent_survives_the_signals_that_do_not_stop_consul(tmp_path):
    log = tmp_path / "log"
    with agent(log, "") as process:
        wait_until(lambda: "agent running" in log.read_text(), what=log.read_text)
        for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM, signal.SIGTERM):
            process.send_signal(number)
        assert process.wait(60) == 0


def test_ctrl_c_during_the_imports_of_a_short_command_prints_no_traceback():
    program = f"""{SIGNAL_AT_IMPORT.format(number=signal.SIGINT)}
import signal; signal.signal(signal.SIGINT, signal.default_int_handler)
from svcmesh_cli.main import main; raise SystemExit(main())"""
    result = subprocess.run([sys.executable, "-c", program, "version"], capture_output=True)
    assert (result.returncode, result.stderr) == (130, b"")


LEAVE_AND_SIGNAL = """
import atexit, os
from svcmesh.agent.agent import Agent
start, close = Agent.start, Agent.close
async def start_and_leave(agent):
    await start(agent)
    await agent.leave()
async def signal_and_close(agent):
    os.kill(os.getpid(), {closing})
    await close(agent)
Agent.start, Agent.close = start_and_leave, signal_and_close
atexit.register(os.kill, os.getpid(), {exiting})
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("closing", "exiting"),
    [(signal.SIGHUP, signal.SIGHUP), (signal.SIGTERM, 0), (0, signal.SIGTERM), (signal.SIGINT, 0)],
)
def test_agent_that_has_left_exits_with_0_despite_a_late_signal(tmp_path, closing, exiting):
    preamble = LEAVE_AND_SIGNAL.format(closing=closing, exiting=exiting)
    with agent(tmp_path / "log", preamble) as process:
        assert process.wait(60) == 0
    assert "Traceback" not in (tmp_path / "log").read_text()


SLOW_STOP = """
import asyncio
from svcmesh.net.rpc import RpcServer
RpcServer.drain = lambda *_, **__: asyncio.sleep(3)
"""


@pytest.mark.slow
def test_stopping_agent_logs_no_error_for_its_watches(tmp_path):
    log, called, config = tmp_path / "log", tmp_path / "called", tmp_path / "agent.json"
    watch = {"type": "services", "args": ["touch", str(called)]}
    addresses = {"http": f"unix://{tmp_path}/s"}
    config.write_text(json.dumps({"addresses": addresses, "watches": [watch]}))
    with agent(
        log, SLOW_STOP, "-http-port=8500", "-enable-local-script-checks", f"-config-file={config}"
    ) as process:
        wait_until(called.exists, what=log.read_text)
        process.terminate()
        assert process.wait(60) == 0
    assert "[ERROR]" not in log.read_text()
