"""A service that never had an answer is an outage once clients ask, or after ten minutes."""

import pytest

from tests.simulation.scenarios.outages import keep_asking, outages

slow = pytest.mark.slow


def register(cluster, node, id_="a"):
    node.register("web", 80, ID=id_, Check={"TTL": "1h"})
    node.put(f"agent/check/fail/service:{id_}?note=refused")
    cluster.advance(11)


@slow
def test_slow_first_start_is_a_warning_until_clients_ask(cluster):
    s1, c1 = cluster.start("s1 c1")
    register(cluster, c1)
    assert outages(s1) == outages(c1) == []
    assert s1.get("agent/overview")["Summary"] == "web is starting"
    keep_asking(cluster, c1, 15)
    assert outages(s1) == ["web"]


@slow
def test_registering_again_does_not_extend_the_first_start(cluster):
    s1, c1 = cluster.start("s1 c1")
    register(cluster, c1)
    ends_at = cluster.now - 11 + 600
    for number in range(14):
        c1.put(f"agent/service/deregister/a{'?failed=status+1' * (number % 2)}")
        register(cluster, c1)
    c1.restart()
    cluster.advance(5)
    s1.restart()
    cluster.advance(15)
    c1.put("agent/service/deregister/a")
    register(cluster, c1, "b")
    cluster.advance(ends_at - cluster.now - 5)
    assert outages(s1) == []
    cluster.advance(20)
    assert outages(s1) == ["web"]


@pytest.mark.parametrize("later", ["fails", "is replaced", "is registered again"])
def test_service_that_has_answered_once_is_an_outage_at_once(cluster, later):
    (s1,) = cluster.start("s1")
    register(cluster, s1)
    s1.put("agent/check/pass/service:a")
    if later != "fails":
        s1.put("agent/service/deregister/a")
    register(cluster, s1, "b" if later == "is replaced" else "a")
    assert outages(s1) == ["web"]


@slow
def test_failing_service_of_unknown_age_is_an_outage(cluster):
    _, c1 = cluster.start("s1 c1")
    c1.register("web", 80, Check={"TTL": "1h"})
    (c2,) = cluster.start("c2")
    assert outages(c2) == ["web"]
