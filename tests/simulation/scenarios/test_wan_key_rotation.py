"""security.md: "Rotate the gossip key", while a server of another datacenter is down."""

import pytest

from tests.simulation.cli_runner import run_cli

pytestmark = pytest.mark.slow


def test_new_server_refuses_to_lock_out_a_server_that_failed_before_it_joined(cluster):
    _, t1 = cluster.start("s1 t1", secure=True)
    t1.power_off()
    cluster.advance(120)
    (s2,) = cluster.start("s2", secure=True)
    cluster.advance(10)
    assert "t1.dc2" not in str(s2.get("agent/members?wan=1"))

    refusal = run_cli(s2, "keyring", "-rotate", "-wan")
    assert refusal.status == 1
    assert "locked out: t1.dc2\nStart them, remove them with `svcmesh force-leave -wan`" in (
        refusal.output
    )
    assert "WAN keys: t1.dc2" in run_cli(s2, "keyring", "-list", "-wan").output

    assert run_cli(s2, "force-leave", "-wan", "t1.dc2").status == 0
    assert run_cli(s2, "keyring", "-rotate", "-wan").status == 0


def test_lan_rotation_does_not_depend_on_a_remote_server_that_has_just_stopped(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True)
    t1.power_off()
    assert run_cli(s1, "keyring", "-rotate").status == 0
