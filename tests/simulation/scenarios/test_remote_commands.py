"""Maintenance mode for another node reaches a client agent through its long poll."""

import pytest


def test_client_receives_commands_as_soon_as_it_has_restarted(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.restart()
    cluster.advance(0.5)
    assert s1.http("PUT", "node/maintenance/c1?enable=true").status == 200


@pytest.mark.slow
def test_command_reaches_a_client_whose_poll_has_the_token_from_before_a_rotation(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    cluster.advance(35)
    old = s1.http("GET", "acl/token/self", token=c1.settings["acl"]["tokens"]["agent"]).json
    new = s1.put("acl/token", {"NodeIdentities": [{"NodeName": "c1", "Datacenter": "dc1"}]})
    c1.put("agent/token/agent", {"Token": new["SecretID"]})
    s1.delete(f"acl/token/{old['AccessorID']}")

    assert s1.http("PUT", "node/maintenance/c1?enable=true").status == 200
    assert "_node_maintenance" in c1.get("agent/checks")
