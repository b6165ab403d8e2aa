"""An agent restarts itself for a new address, but not once it has been told to stop."""

import pytest

from tests.simulation.model.runner import run_schedule


@pytest.mark.parametrize("action", ["stop", "leave"])
def test_address_change_does_not_restart_a_leaving_agent(cluster, monkeypatch, action):
    monkeypatch.setattr("svcmesh.agent.host.address_change.POLL_S", 0.2)
    schedule = f"cluster s1 c1; settle; move c1; {action} c1"
    assert run_schedule(cluster, schedule) == {}


def test_running_agent_restarts_with_its_new_address(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.change_address("10.1.2.1")
    cluster.advance(15)
    assert s1.dns("c1.node", "A") == ("NOERROR", ["10.1.2.1"])


def test_stop_signal_overrides_a_restart_that_is_requested_later(cluster, monkeypatch):
    async def request_restart(agent):
        agent.restart()

    (s1,) = cluster.start("s1")
    monkeypatch.setattr("svcmesh.agent.agent.Agent.announce_restart", request_restart)
    s1.stop()
    assert s1.is_stopped
