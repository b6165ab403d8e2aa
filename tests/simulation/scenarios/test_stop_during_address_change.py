"""An agent restarts itself for a new address, but not once it has been told to stop."""

import pytest

from tests.simulation.model.runner import run_schedule


@pytest.mark.parametrize("action", ["stop", "leave"])
def test_address_change_does_not_restart_a_leaving_agent(cluster, monkeypatch, action):
    monkeypatch.setattr("svcmesh.agent.address_change.POLL_S", 0.2)
    schedule = f"cluster s1 c1; settle; move c1; {action} c1"
    assert run_schedule(cluster, schedule) == {}
