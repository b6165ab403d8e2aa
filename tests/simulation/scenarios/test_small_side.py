"""docs/discovery/failures.md: "The small side of a partition"."""

import pytest

from svcmesh.routing.explanation import UNREACHED
from tests.simulation.cluster import GOSSIP


def ports(entries):
    return sorted(entry["Service"]["Port"] for entry in entries)


def test_cut_off_client_prefers_its_own_instance_in_every_lookup(cluster):
    s1, c1, c2, c3 = cluster.start("s1 c1 c2 c3")
    for port, node in enumerate((c1, c2, c3), 81):
        node.register("web", port)
        check = {"TTL": "1h", "Status": "critical"}
        node.register("failing", port, Check=check)
    c2.register("db", 82)
    s1.post("query", {"Name": "any", "Service": {"Service": "web"}})
    s1.put("routing/alias", {"Targets": [{"Name": "web"}], "MinHealthy": 3, "Failover": ["db"]})
    s1.put("routing/failing", {"FailOpen": True})
    cluster.advance(3)

    def assert_all_return(expected):
        for name in "web.service", "any.query", "alias.service":
            assert c1.dns(name) == ("NOERROR", expected), name
        for name in "web", "alias":
            assert ports(c1.get(f"health/service/{name}?routed")) == expected, name
        assert ports(c1.get("query/any/execute")["Nodes"]) == expected
        assert ports(c1.get("health/service/web?passing")) == [81, 82, 83]
        assert c1.dns("db.service") == ("NOERROR", [82])
        assert c1.dns("failing.service") == ("NOERROR", [81, 82, 83])
        assert ports(c1.get("health/service/failing?routed")) == [81, 82, 83]
        for name, omitted in ("web", 3 - len(expected)), ("failing", 0):
            explained = c1.get(f"agent/why/dns/{name}?suspected")["Instances"]
            assert [one["Reasons"] for one in explained] == [[UNREACHED]] * omitted

    assert_all_return([81, 82, 83])
    cluster.isolate(c1)
    cluster.wait_until(lambda: c1.dns("web.service").values == [81], within_s=8)
    assert_all_return([81])
    cluster.heal()
    cluster.advance(1)
    assert_all_return([81, 82, 83])


def test_policies_on_a_cut_off_client_choose_the_instance_in_reach(cluster):
    s1, c1, c2, _ = cluster.start("s1 c1 c2 c3", locality={"region": "eu", "zone": "a"})
    c1.register("db", 81, Tags=["primary"], Locality={"Region": "eu", "Zone": "b"})
    c2.register("db", 82, Tags=["replica"])
    external = {"Service": "hosted", "Port": 83}
    s1.put("catalog/register", {"Node": "cloud", "Address": "10.9.0.1", "Service": external})
    replica, primary = {"Name": "replica.db"}, {"Name": "primary.db"}
    failovers = ["db.service.dc2", "hosted", "primary.db"]
    s1.put("routing/reads", {"Targets": [replica], "Failover": failovers})
    s1.put("routing/split", {"Targets": [replica, primary]})
    s1.put("routing/db", {"Prefer": "zone"})
    cluster.advance(3)

    def assert_returns(**expected_by_name):
        for name, expected in expected_by_name.items():
            assert c1.dns(f"{name}.service") == ("NOERROR", expected), name
            assert ports(c1.get(f"health/service/{name}?routed")) == expected, name

    def reasons(name):
        return {one["Port"]: one["Reasons"] for one in c1.get(f"agent/why/dns/{name}")["Instances"]}

    assert_returns(reads=[82], split=[81, 82], db=[82])
    cluster.isolate(c1)
    cluster.wait_until(lambda: c1.dns("db.service").values == [81], within_s=8)
    assert_returns(reads=[81], split=[81], db=[81])
    assert reasons("db") == reasons("split") == {81: [], 82: [UNREACHED]}
    assert reasons("db?suspected") == reasons("reads?suspected") == {82: [UNREACHED]}
    assert "prefers a target that it reaches" in reasons("reads")[83][0]
    assert "replica.db has too few instances in reach" in str(c1.get("agent/doctor"))
    cluster.heal()
    cluster.advance(1)
    assert_returns(reads=[82], split=[81, 82], db=[82])


def test_share_of_a_silent_target_stays_in_the_local_datacenter(cluster):
    s1, c1, c2, _, t1 = cluster.start("s1 c1 c2 c3 t1")
    c1.register("canary", 81)
    c2.register("web", 82)
    t1.register("web", 83)
    weights = {"web": 90, "canary": 5, "web.service.dc2": 5}
    targets = [{"Name": name, "Weight": weight} for name, weight in weights.items()]
    s1.put("routing/web", {"Targets": targets})
    cluster.advance(3)
    cluster.isolate(c1, traffic=GOSSIP)
    cluster.wait_until(lambda: c1.dns("web.service").values == [81, 83], within_s=10)
    entries = c1.get("health/service/web?routed")
    assert [one["Routing"]["Share"] for one in entries] == [0.95, 0.05]
    [stage] = c1.get("routing/web?status")["Stages"]
    shares = [(one["Weight"], one["Share"]) for one in stage["Targets"]]
    assert shares == [(90, 0), (5, 0.95), (5, 0.05)]


@pytest.mark.slow
def test_clients_that_are_cut_off_together_are_not_alone_until_they_lose_each_other(cluster):
    _, c1, c2, *_ = cluster.start("s1 " + " ".join(f"c{number}" for number in range(1, 20)))
    cluster.advance(12)
    cluster.isolate(c1, c2)
    for _ in range(120):
        cluster.advance(0.5)
        assert c1.dns("missing.service") == c2.dns("missing.service") == ("NXDOMAIN", [])
    cluster.isolate(c1)
    cluster.wait_until(lambda: c1.dns("missing.service") == ("SERVFAIL", []), within_s=30)
