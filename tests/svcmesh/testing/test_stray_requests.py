"""The fixture's warning about requests to the developer's own agent, which is a fake one here."""

import subprocess
import sys
from pathlib import Path

import pytest

from svcmesh.client import AgentUnreachableError, Client, ClientConfig, Registration, WatchConfig
from svcmesh.testing import DevAgent, stray_requests
from svcmesh.testing.stray_requests import warn_of_stray_requests
from tests.interop.processes import wait_until
from tests.svcmesh.client.forking import agent

__all__ = ["agent"]

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")


@pytest.fixture(autouse=True)
def environment(agent, monkeypatch):
    """The variables of the developer's shell."""
    initial = {"CONSUL_HTTP_ADDR": agent.fake.address}
    monkeypatch.setattr(stray_requests, "_INITIAL_ENVIRONMENT", initial)
    monkeypatch.setenv("CONSUL_HTTP_ADDR", agent.fake.address)
    return initial


def test_request_of_a_client_without_an_address_is_sent_and_reported(agent):
    with Client() as client:
        reported = pytest.warns(RuntimeWarning, match=f"PUT http://{agent.fake.address}/v1/kv/k ")
        with reported, warn_of_stray_requests():
            assert client.kv.put("k", "v")


def test_client_with_an_explicit_address_is_not_reported(agent):
    with Client(agent.fake.address) as client, warn_of_stray_requests():
        assert client.services()


@pytest.mark.parametrize("initial", ["127.0.0.1:1", "not an address"])
def test_agent_that_the_test_suite_has_selected_is_not_reported(environment, initial):
    environment["CONSUL_HTTP_ADDR"] = initial
    with Client() as client, warn_of_stray_requests():
        assert client.services()


def test_inherited_throwaway_agent_is_not_the_developers(environment):
    environment |= DevAgent(http_port=1, dns_port=2, log_path=Path()).env
    assert stray_requests._developer_url() is None


def test_absent_agent_is_not_reported(agent):
    agent.stop()
    with Client() as client, warn_of_stray_requests(), pytest.raises(AgentUnreachableError):
        client.services()
    agent.start()


def test_heartbeats_and_watches_of_other_fixtures_are_not_reported(agent):
    def count(text):
        return sum(text in request for request in agent.fake.requests)

    with (
        Client(config=ClientConfig(watch=WatchConfig(wait_s=0.01, pace_s=0))) as client,
        client.register(Registration("api")) as registered,
        client.picker("web"),
        warn_of_stray_requests(),
    ):
        queries = count("index=")
        for updates, status in enumerate(["warning", "passing"], start=count("/check/update/")):
            registered.set_status(status)
            wait_until(lambda n=updates: count("/check/update/") > n, what="a heartbeat")
        wait_until(lambda: count("index=") > queries + 1, what="a blocking query")
        assert registered.is_registered


@pytest.mark.slow
def test_fixture_warns_of_a_module_level_client(agent, tmp_path):
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["svcmesh.testing.fixtures"]')
    (tmp_path / "test_it.py").write_text(
        "from svcmesh.client import Client\n"
        "client = Client()\n"
        "def test_it(svcmesh_agent):\n"
        "    assert Client().kv.put('own', 'v') and client.kv.put('stray', 'v')\n"
    )
    result = subprocess.run(
        [sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True
    )
    assert "1 passed" in result.stdout, result.stdout
    assert f"svcmesh_agent sent PUT http://{agent.fake.address}/v1/kv/stray" in result.stdout
