"""The distances that a server derives from its pings."""

from svcmesh.cluster.wan.pings.ping_times import PingTimes
from svcmesh.cluster.wan.server_failures import ServerAddress

X, Y = (ServerAddress((name, 8300), "dc2") for name in "xy")


def test_neither_queues_nor_an_outage_change_a_distance():
    pings = PingTimes()
    assert (pings.of_server(*X), pings.of_datacenters()) == (0, {})
    for now, took_s in (0, 0.3), (1, 0.01), (2, 0.5), (3600, 2.0):
        pings.add(X, took_s, now=now)
    assert (pings.of_server(*X), pings.of_datacenters()) == (0.01, {"dc2": 0.01})


def test_longer_route_takes_effect_after_four_minutes_although_a_dead_server_was_nearer():
    pings = PingTimes()
    pings.add(X, 0.01, now=0)
    for now in range(1, 300):
        pings.add(Y, 0.08, now=now)
        assert pings.of_datacenters() == {"dc2": 0.01 if now < 240 else 0.08}
