"""A name in use without an answer is an outage or withdrawn, and unknown is not healthy."""

import pytest

from tests.simulation.scenarios.outages import EXPIRING, keep_asking, outages, reasons, withdrawn

slow = pytest.mark.slow


@slow
def test_outage_outlasts_automatic_deregistration_and_ends_with_the_repair(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.register("web", 80, ID="web-1", Check=EXPIRING)
    c1.put("agent/check/fail/service:web-1")
    for _ in range(8):
        keep_asking(cluster, c1, 15)
        assert outages(s1) == ["web"]
    automatic = ["automatically, because check service:web-1 was critical for 1m"]
    assert reasons(s1, "WEB") == reasons(c1, "web-1") == automatic
    s1.register("web", 80)
    assert outages(s1) == []


def test_open_blocking_query_counts_as_asking(cluster):
    (s1,) = cluster.start("s1")
    s1.register("web", 80)
    s1.put("agent/service/deregister/web")
    assert reasons(s1, "web") == ["on request, not by a health check"]
    index = s1.http("GET", "health/service/web").headers["x-consul-index"]
    watch = s1.begin("GET", f"health/service/web?index={index}&wait=80s")
    cluster.advance(75)
    assert withdrawn(s1) == ["web"]
    assert [row["Count"] for row in s1.get("lookups")["Lookups"]] == [2]
    watch.wait()
    cluster.advance(55)
    assert outages(s1) == []
    assert "web" not in s1.http("GET", "agent/metrics/services").text


@slow
def test_withdrawal_of_the_last_host_survives_a_server_restart(cluster):
    s1, s2, _, c1, c2 = cluster.start("s1 s2 s3 c1 c2", secure=True)
    c1.register("web", 80)
    cluster.advance(2)
    c1.leave()
    (c3,) = cluster.start("c3")  # This client has never seen the service.
    keep_asking(cluster, c3, 70)
    assert withdrawn(s1) == withdrawn(c2) == withdrawn(c3) == ["web"]
    s2.restart()
    cluster.wait_until(lambda: s2.http("GET", "agent/metrics/services").status == 200)
    assert withdrawn(s2) == ["web"]
    assert reasons(s2, "web") == ["when its node left"]
    token = s1.put("acl/token", {})["SecretID"]
    hidden = s1.http("GET", "agent/metrics/services", token=token)
    assert (hidden.status, "web" in hidden.text) == (200, False)
    assert s1.http("GET", "agent/why/service/web?former", token=token).status == 404


@slow
def test_agent_without_servers_reports_the_failing_names_of_its_own_clients(cluster):
    c1, c2 = cluster.start("c1 c2")
    c2.register("web", 80)
    keep_asking(cluster, c1, 3)
    c2.put("agent/service/deregister/web")
    keep_asking(cluster, c1, 6)
    assert withdrawn(c1) == ["web"]


@slow
def test_name_in_another_datacenter_is_an_outage_where_it_is_looked_up(cluster):
    s1, t1 = cluster.start("s1 t1")
    t1.register("web", 80)
    keep_asking(cluster, s1, 6, "web.service.dc2")
    t1.put("agent/service/deregister/web")
    keep_asking(cluster, s1, 15, "web.service.dc2")
    assert withdrawn(s1) == ["web"]
    t1.register("web", 80)
    t1.put("agent/check/fail/service:web")
    t1.put("agent/service/deregister/web")
    keep_asking(cluster, s1, 15, "web.service.dc2")
    assert outages(s1) == ["web"]
    t1.register("web", 80)
    cluster.advance(15)
    assert outages(s1) == []


@slow
def test_agent_that_is_cut_off_claims_no_agreement_and_fails_the_scrape(cluster):
    s1, _, c2 = cluster.start("s1 c1 c2")
    cluster.wait_until(lambda: s1.get("agent/overview")["ComparedAll"])
    cluster.isolate(c2)
    cluster.advance(25)
    assert c2.get("agent/consistency")["Agrees"] is None
    assert c2.http("GET", "agent/metrics/services").status == 500
    assert not c2.get("agent/why/service/web?former")["Complete"]
    assert s1.get("agent/consistency")["Unreachable"] == ["c2"]
    assert not s1.get("agent/overview")["ComparedAll"]


def test_unusable_definitions_are_reported_until_they_are_corrected(cluster):
    (s1,) = cluster.start("s1")
    for name, fields, warning in [
        ("shop.api", {}, "contains a dot"),
        ("x" * 64, {}, "63 bytes"),
        ("web", {"Address": "10.0.0.1:80"}, "neither an IP address"),
        ("web", {"Check": {"TCP": "10.1.0.1", "Interval": "1h"}}, "can never pass"),
    ]:
        s1.register(name, 80, ID="one", **fields)
        for _ in range(2):  # The second scan reuses the first.
            assert warning in str(s1.get("agent/doctor")["Problems"])
        why = s1.get("agent/why/service/one")
        assert warning in str(why["Problems"])
        is_in_dns = len(name) < 64 and s1.dns(f"{name}.service").code == "NOERROR"
        assert why["Instances"][0]["Answered"] == is_in_dns
    s1.register("web", 80, ID="one", EnableTagOverride=True)  # Patroni always sends this field.
    assert "definition" not in str(s1.get("agent/doctor")["Problems"])


def test_missing_recursor_is_not_reported_after_the_host_name_is_removed(cluster):
    (s1,) = cluster.start("s1")
    s1.register("db", 80, Address="db.example.test")
    s1.dns("db.service", "A")
    assert "no recursors" in str(s1.doctor())
    s1.put("agent/service/deregister/db")
    assert "no recursors" not in str(s1.doctor())


@slow
def test_duplicate_name_is_not_reported_after_the_agent_stops_or_is_renamed(cluster):
    s1, _ = cluster.start("s1 c1")
    (copy,) = cluster.add("c2", node_name="c1")
    copy.start()
    cluster.wait_until(lambda: "two agents" in str(s1.doctor()))
    copy.kill()
    assert "two agents" not in str(s1.doctor())
    copy.settings["node_name"] = "c2"
    copy.start()
    cluster.advance(5)
    assert "two agents" not in str(s1.doctor())


@pytest.mark.parametrize("protocol", ["DNS", "HTTP"])
def test_redirect_does_not_hide_the_failing_lookups_of_a_client_that_bypasses_it(cluster, protocol):
    (s1,) = cluster.start("s1")
    for name in "web", "shop":
        s1.register(name, 80)
    s1.put("routing/web", {"Targets": [{"Name": "shop", "Weight": 1}]})
    s1.put("agent/service/deregister/web")
    for bypasses in False, True:
        for _ in cluster.during(15, every_s=3):
            if bypasses:
                s1.dns("web.service.dc1") if protocol == "DNS" else s1.get("health/service/web")
            assert s1.dns("web.service").code == "NOERROR"
            assert s1.get("health/service/web?routed")
        assert withdrawn(s1) == ["web"] * bypasses
    s1.register("web", 80)
    assert outages(s1) == []


@slow
@pytest.mark.parametrize("fault", ["untagged", "deregistered", "left"])
def test_vanished_tag_is_withdrawn_for_a_client_that_never_saw_it(cluster, fault):
    s1, c1 = cluster.start("s1 c1")
    s1.register("db", 80)
    c1.register("db", 80, Tags=["Primary"])
    cluster.advance(2)
    if fault == "untagged":
        c1.register("db", 80)
    elif fault == "deregistered":
        c1.put("agent/service/deregister/db")
    else:
        c1.leave()
    keep_asking(cluster, s1, 15, "typo.db.service")
    assert withdrawn(s1) == []
    s1.restart()
    keep_asking(cluster, s1, 30, "primary.db.service")
    assert withdrawn(s1) == ["db"]


def test_outage_of_a_tag_is_dated_by_the_failing_instance(cluster):
    (s1,) = cluster.start("s1")
    s1.register("db", 81, ID="db-1", Tags=["primary"])
    s1.register("db", 82, ID="db-2")
    cluster.advance(5)
    s1.put("agent/check/fail/service:db-1")
    for _ in cluster.during(20):
        s1.dns("primary.db.service")
    outage, failing = s1.get("agent/why/service/db")["Problems"]
    assert outage["Severity"] == "outage"
    assert outage["Since"] == failing["Since"] is not None
