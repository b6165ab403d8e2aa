"""routing-recipes.md: "Move traffic to another datacenter"."""

import pytest

pytestmark = pytest.mark.slow

LOCAL, REMOTE = ("NOERROR", [80]), ("NOERROR", [82])


def move(node, local, remote):
    targets = [{"Name": "*", "Weight": local}, {"Name": "*.service.dc2", "Weight": remote}]
    node.put("routing/*", {"Targets": targets, "NearestN": 1})


def start(cluster, *, secure=False):
    s1, c1, t1 = cluster.start("s1 c1 t1", secure=secure)
    for name in "web", "db", "solo":
        c1.register(name, 80)
    for name in "web", "db":
        t1.register(name, 82)
    s1.put("routing/db", {})
    s1.put("routing/*", {"NearestN": 1})
    cluster.advance(5)
    return s1, c1, t1


def ports(response):
    return sorted(one["Service"]["Port"] for one in response.json)


@pytest.mark.parametrize("secure", [False, True])
def test_dns_lists_and_explanations_follow_a_move_and_its_end(cluster, secure):
    s1, c1, _ = start(cluster, secure=secure)
    listed = c1.http("GET", "health/service/web?routed")
    for weights, expected in ((95, 5), [80, 82]), ((0, 1), [82]), ((1, 0), [80]):
        waiting = c1.begin("GET", f"health/service/web?routed&index={listed.index}")
        move(s1, *weights)
        cluster.advance(1)
        assert waiting.is_done()
        listed = waiting.wait()
        assert ports(listed) == sorted(c1.dns("web.service").values) == expected
        explained = c1.get("agent/why/dns/web")["Instances"]
        assert sorted(one["Port"] for one in explained if one["Answered"]) == expected
        assert c1.get("routing/web?status").get("Move", False) == (82 in expected)
        assert c1.dns("db.service") == c1.dns("solo.service") == LOCAL


def test_blocking_query_returns_to_the_local_instances_while_dc2_is_cut_off(cluster):
    s1, c1, t1 = start(cluster)
    move(s1, 0, 1)
    cluster.advance(1)
    listed = c1.http("GET", "health/service/web?routed")
    for change, expected in (lambda: cluster.isolate(t1), [80]), (cluster.heal, [82]):
        waiting = c1.begin("GET", f"health/service/web?routed&index={listed.index}")
        change()
        cluster.advance(6)
        assert waiting.is_done()
        listed = waiting.wait()
        assert ports(listed) == c1.dns("web.service").values == expected


def test_restarted_client_follows_a_move_before_and_after_its_sync(cluster):
    s1, c1, _ = start(cluster)
    move(s1, 0, 1)
    c1.restart()
    for _ in cluster.during(10, every_s=2):
        assert [c1.dns(f"{name}.service") for name in ("web", "solo")] == [REMOTE, LOCAL]


@pytest.mark.parametrize("secure", [False, True])
def test_doctor_lists_a_move_with_its_share_and_the_services_that_stay(cluster, secure):
    s1, c1, _ = start(cluster, secure=secure)
    move(s1, 95, 5)
    cluster.advance(15)
    for agent in s1, c1:
        [problem] = [one for one in agent.get("agent/doctor")["Details"] if one["Name"] == "*"]
        assert problem["Severity"] == "maintenance"
        assert problem["Text"] == "moves 5% of the healthy services' traffic to dc2"
        assert [one["Text"] for one in problem["Causes"]] == [
            "db keeps its own policy",
            "solo stays: no instance is healthy in dc2",
        ]
    move(s1, 1, 0)
    cluster.advance(15)
    assert "*" not in {one["Name"] for one in s1.get("agent/doctor")["Details"]}
