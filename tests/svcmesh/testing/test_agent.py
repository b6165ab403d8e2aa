"""The throwaway agent and its pytest fixture."""

import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from svcmesh.client import AgentUnreachableError, Client
from svcmesh.testing import AgentStartError, dev_agent
from svcmesh.testing import agent as agent_module
from tests.interop.processes import wait_until

pytestmark = pytest.mark.slow


def test_agents_are_independent_and_stop_on_exit() -> None:
    with (
        dev_agent() as first,
        dev_agent('datacenter = "other"') as second,
        Client(first.address) as one,
        Client(second.address) as two,
    ):
        assert one.kv.put("k", "v")
        assert two.kv.get("k") is None
        assert "'other'" in second.log()
    assert not first.log_path.parent.exists()
    with Client(first.address) as client, pytest.raises(AgentUnreachableError):
        client.services()


def test_invalid_config_is_reported_with_the_log() -> None:
    with pytest.raises(AgentStartError, match="no_such_setting"), dev_agent("no_such_setting = 1"):
        pass


def test_start_is_retried_if_a_udp_port_is_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    running, taken = agent_module._running, []
    with socket.socket(type=socket.SOCK_DGRAM) as intruder:

        def take_first_port(ports, *rest):
            if not taken:
                taken.append(ports["dns-port"])
                intruder.bind(("127.0.0.1", taken[0]))
            return running(ports, *rest)

        monkeypatch.setattr(agent_module, "_running", take_first_port)
        with dev_agent() as agent:
            assert agent.dns_port != taken[0]


def test_agent_exits_when_the_test_process_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    program = "from svcmesh.testing import *\nwith dev_agent(): print(flush=True); input()"
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as test:
        test.stdout.readline()
        (agent,) = psutil.Process(test.pid).children()
        test.kill()

    def has_exited() -> bool:
        try:
            return agent.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    wait_until(has_exited, what="the agent exits")


def test_fixture_gives_each_xdist_worker_its_own_agent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", str(tmp_path / "missing"))
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["svcmesh.testing.fixtures"]')
    (tmp_path / "test_it.py").write_text(
        "import pytest, svcmesh.client\n"
        "@pytest.mark.parametrize('n', range(2))\n"
        "def test_it(svcmesh_agent, n):\n"
        "    with svcmesh.client.Client() as client:\n"
        "        assert client.kv.put('k', 'v', cas=0)\n"
    )
    command = [sys.executable, "-m", "pytest", "-n2", "-Werror", "-Wdefault::DeprecationWarning"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "2 passed" in result.stdout, result.stdout
