"""routing-recipes.md: one default policy fails over every service, and diagnostics agree."""

import pytest

from tests.simulation.clients import NXDOMAIN, SERVFAIL

pytestmark = pytest.mark.slow

LOCAL, REMOTE = ("NOERROR", [80]), ("NOERROR", [82])


def start(cluster, *, secure=False):
    s1, c1, t1 = cluster.start("s1 c1 t1", secure=secure)
    c1.register("web", 80)
    t1.register("web", 82)
    s1.put("routing/*", {"NearestN": 1})
    cluster.advance(5)
    return s1, c1, t1


def use(cluster, node, name):
    """Look up a name for a while. Return the last answer, and the problems by subject."""
    for _ in range(4):
        answer = node.dns(f"{name}.service")
        cluster.advance(4)
    details = node.get("agent/doctor")["Details"]
    return answer, {one["Subject"]: one["Severity"] for one in details if one["Name"] == name}


def listed(node):
    return [(one["Name"], one.get("Inherited", False)) for one in node.get("routing?status")]


@pytest.mark.parametrize("secure", [False, True])
def test_failover_is_reported_like_that_of_an_own_policy(cluster, secure):
    s1, c1, t1 = start(cluster, secure=secure)
    assert (use(cluster, c1, "web"), listed(s1)) == ((LOCAL, {}), [("*", False)])

    c1.put("agent/check/fail/service:web")
    inherited = use(cluster, c1, "web")
    assert (inherited[0], inherited[1]["routing"]) == (REMOTE, "warning")
    assert listed(s1) == [("*", False), ("web", True)]
    metrics = s1.http("GET", "agent/metrics/services").text
    s1.put("routing/web", {"NearestN": 1})
    assert use(cluster, c1, "web") == inherited
    assert s1.http("GET", "agent/metrics/services").text == metrics
    s1.delete("routing/web")

    c1.put("agent/service/deregister/web")
    answer, problems = use(cluster, c1, "web")
    assert (answer, problems["routing"], problems.get("service")) == (REMOTE, "warning", None)

    t1.put("agent/check/fail/service:web")
    assert use(cluster, c1, "web") == (NXDOMAIN, {"service": "outage"})


def test_service_that_was_removed_on_request_fails_over_without_a_problem(cluster):
    _, c1, _ = start(cluster)
    use(cluster, c1, "web")
    c1.put("agent/service/deregister/web")
    assert use(cluster, c1, "web") == (REMOTE, {})


def test_typo_stays_unknown_and_why_names_the_datacenter_that_was_not_asked(cluster):
    s1, c1, t1 = start(cluster)
    assert use(cluster, c1, "wbe") == (NXDOMAIN, {})
    assert "NotAsked" not in c1.get("agent/why/dns/wbe")
    t1.kill()
    assert use(cluster, c1, "wbe") == (NXDOMAIN, {})
    assert c1.get("health/service/wbe?routed") == []
    found = c1.get("agent/why/dns/wbe")
    assert (found["Policy"], found["NotAsked"]) == ("", ["dc2"])
    assert s1.http("GET", "routing/wbe?status").status == 404


@pytest.mark.parametrize("change", ["check/fail/service:web", "service/deregister/web"])
def test_known_service_gets_servfail_and_an_empty_list_while_dc2_is_gone(cluster, change):
    _, c1, t1 = start(cluster)
    t1.kill()
    c1.put(f"agent/{change}")
    assert c1.dns("web.service") == SERVFAIL
    assert c1.http("GET", "health/service/web?routed").status == 200


def test_starting_client_gets_servfail_for_a_known_service_while_dc2_is_gone(cluster):
    s1, c1, t1 = start(cluster)
    s1.register("db", 80)
    t1.kill()
    s1.put("agent/check/fail/service:db")
    cluster.advance(5)
    c1.restart()
    assert [c1.dns(f"{name}.service") for name in ("db", "typo")] == [SERVFAIL, NXDOMAIN]


def test_routed_list_has_the_metadata_of_remote_instances_and_follows_it(cluster):
    _, c1, t1 = start(cluster)
    for value in "20", "30":
        t1.register("far", 82, Meta={"max_conns": value})
        cluster.advance(3)
        [entry] = c1.get("health/service/far?routed")
        assert entry["Service"]["Meta"] == {"max_conns": value}


def test_lookup_that_the_default_answers_does_not_count_as_failed(cluster):
    s1, c1, t1 = start(cluster)
    t1.register("far", 82)
    for path in "far?routed", "far", "typo?routed":
        c1.get(f"health/service/{path}")
    cluster.advance(20)
    failed = {one["Name"]: one["Failed"] for one in s1.get("lookups")["Lookups"]}
    assert failed == {"far": 0, "far.service.dc1": 1, "typo": 1}


def test_restarted_client_fails_over_before_and_after_its_sync(cluster):
    _, c1, t1 = start(cluster)
    t1.register("far", 82)
    c1.restart()
    assert [c1.dns(f"{name}.service") for name in ("far", "typo")] == [REMOTE, NXDOMAIN]
    cluster.advance(20)
    assert c1.dns("far.service") == REMOTE


def test_snapshot_has_the_default(cluster):
    s1, c1, t1 = start(cluster)
    t1.register("far", 82)
    snapshot = s1.http("GET", "snapshot").body
    s1.delete("routing/*")
    s1.put("snapshot", snapshot)
    cluster.wait_until(lambda: c1.dns("far.service") == REMOTE)
