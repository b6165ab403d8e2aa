"""The manual's "Failure detection and leader election" and "An agent that is alone"."""

from unittest.mock import AsyncMock

import pytest

from svcmesh.cluster.lan.member_sync.sync import MemberSync
from tests.simulation.clients import SERVFAIL
from tests.simulation.cluster import GOSSIP
from tests.simulation.node import FAILED


def test_services_of_a_crashed_agent_are_excluded_within_seconds(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    c1.register("web", 81)
    c2.register("web", 82)
    cluster.advance(1)
    assert s1.dns("web.service") == ("NOERROR", [81, 82])

    c2.kill()

    cluster.wait_until(lambda: s1.dns("web.service") == ("NOERROR", [81]), within_s=4)


def test_agent_without_gossip_returns_servfail_instead_of_nxdomain(cluster):
    _, c1, c2 = cluster.start("s1 c1 c2")
    c2.register("web", 80)

    cluster.isolate(c1, traffic=GOSSIP)
    cluster.advance(45)
    assert c1.dns("web.service") == SERVFAIL

    cluster.heal()
    cluster.wait_until(lambda: c1.dns("web.service") == ("NOERROR", [80]))


@pytest.mark.parametrize(
    "secure", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["default", "init"]
)
def test_acknowledged_write_survives_a_crash_of_the_leader(cluster, secure):
    s1, _, _, c1, t1 = cluster.start("s1 s2 s3 c1 t1", secure=secure)
    c1.put("kv/color", "green")

    s1.kill()
    cluster.advance(5)

    assert c1.get("kv/color?raw") == t1.get("kv/color?raw&dc=dc1") == "green"
    assert any("s1" in problem for problem in c1.doctor())


@pytest.mark.slow
def test_agent_redials_the_peer_that_it_lost_as_soon_as_another_one_answers(cluster, monkeypatch):
    monkeypatch.setattr(MemberSync, "run", AsyncMock())  # It would also find the peer.
    s1, c1, c2 = cluster.start("s1 c1 c2")
    for host in s1, c2:
        host.register(host.name, 80)
    cluster.advance(4)
    cluster.isolate(c1)
    lost, *_ = cluster.wait_until(lambda: c1.members(FAILED), within_s=20)
    cluster.advance(4.3)

    cluster.heal()

    for _ in cluster.during(10, every_s=0.5):
        assert c1.dns(f"{lost}.service").code != "NXDOMAIN"
    assert c1.dns(f"{lost}.service").values == [80]
