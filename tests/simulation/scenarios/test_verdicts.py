"""The verdicts that the web UI shows agree with DNS, and with the state of the host."""

import pytest

SIDECAR = {"SidecarService": {"Checks": [{"Name": "alias", "AliasService": "web"}]}}


def verdicts(node, query=""):
    return node.get(f"internal/ui/verdicts?{query}")


def services(node):
    return {one["Name"]: one for one in verdicts(node)["Services"] if one["Name"] != "consul"}


def instance(node, service="web"):
    """Return the verdict on a service's only instance, after comparing it with the other views."""
    found = verdicts(node, f"service={service}")
    (one,) = found["Instances"]
    assert (
        one["Answered"]
        == found["Names"][0]["Answered"]
        == bool(node.dns(f"{service}.service").values)
    )
    assert found["Service"] == services(node)[service]
    assert any(
        each.items() <= one.items() for each in verdicts(node, f"node={one['Node']}")["Instances"]
    )
    return one


def host(node, name):
    found = next(one for one in node.get("agent/map")["Hosts"] if one["Name"] == name)
    return found["State"], found.get("Reason", "")


def test_maintenance_says_whose_it_is(cluster):
    (s1,) = cluster.start("s1")
    s1.register("web", 80, Connect=SIDECAR)
    s1.put("agent/service/maintenance/web?enable=true&reason=deploy")
    cluster.advance(1)
    sidecar = instance(s1, "web-sidecar-proxy")
    assert sidecar["Reason"] == "the instance that it serves is in maintenance: deploy"
    assert {one["Status"] for one in (sidecar, *services(s1).values())} == {"maintenance"}
    s1.put("agent/maintenance?enable=true&reason=kernel")
    both = "it is in maintenance: deploy; its host is in maintenance: kernel"
    assert instance(s1)["Exclusion"] == both


@pytest.mark.slow
@pytest.mark.parametrize(("name", "state"), [("c1", "maintenance"), ("s2", "failed")])
def test_host_that_dies_in_maintenance_has_both_reasons(cluster, name, state):
    s1, *_ = cluster.start("s1 s2 s3 c1")
    cluster[name].register("web", 80)
    cluster[name].put("agent/maintenance?enable=true&reason=kernel")
    cluster.advance(1)
    assert instance(s1)["HasAgent"]
    cluster[name].kill()
    cluster.advance(30)
    found = instance(s1)
    assert (found["Status"], found["HasAgent"], host(s1, name)[0]) == (state, False, state)
    for reason in found["Reason"], host(s1, name)[1]:
        assert "kernel" in reason
        assert "failed" in reason


@pytest.mark.parametrize("only_passing", [False, True])
def test_instance_with_a_warning_counts_as_dns_counts_it(cluster, only_passing):
    (s1,) = cluster.start("s1", dns_config={"only_passing": only_passing})
    s1.register("web", 80)
    s1.put("agent/check/warn/service:web?note=slow")
    found, service = instance(s1), services(s1)["web"]
    assert (found["Status"], "only_passing" in found["Exclusion"]) == ("warning", only_passing)
    expected = ("outage", 0) if only_passing else ("warning", 1)
    assert (service["Status"], service["HealthyCount"]) == expected


def test_flapping_of_a_host_begins_and_ends_without_a_change_of_its_checks(cluster):
    (s1,) = cluster.start("s1")
    s1.register("web", 80)
    s1.put("agent/check/register", {"Name": "disk", "TTL": "9000h", "Status": "passing"})
    for verb in ["fail", "pass"] * 2:
        s1.put(f"agent/check/{verb}/disk?note={verb}")
    assert host(s1, "s1") == ("flapping", "check “disk” fails and recovers repeatedly: fail")
    assert instance(s1)["Status"] == services(s1)["web"]["Status"] == "flapping"
    cursor = s1.get("agent/map")["Cursor"]
    cluster.skip(hours=1)
    assert [one["State"] for one in s1.get(f"agent/map?since={cursor}")["Hosts"]] == ["alive"]
    assert instance(s1)["Status"] == "passing"


def test_spellings_of_a_name_are_one_service_and_each_tag_has_its_own_answer(cluster):
    (s1,) = cluster.start("s1")
    s1.register("Billing", 80, ID="a", Tags=["blue"])
    s1.register("billing", 81, ID="b", Tags=["green"])
    s1.put("agent/check/fail/service:a")
    (found,) = services(s1).values()
    assert (found["Status"], found["HealthyCount"], found["InstanceCount"]) == ("degraded", 1, 2)
    names = {one["Tag"]: one["Answered"] for one in verdicts(s1, "service=billing")["Names"]}
    assert names == {"": True, "blue": False, "green": True}


def test_service_that_dns_cannot_name_says_so(cluster):
    (s1,) = cluster.start("s1")
    s1.register("a.b", 80)
    assert "contains a dot" in services(s1)["a.b"]["NotInDNS"]


def test_reading_verdicts_is_no_lookup(cluster):
    (s1,) = cluster.start("s1")
    s1.register("web", 80)
    verdicts(s1, "service=web")
    cluster.advance(70)
    assert "web" in s1.get("lookups?by-service")["Unused"]


@pytest.mark.slow
def test_instance_is_failed_with_its_host_but_unknown_to_an_agent_that_is_alone(cluster):
    s1, c1, _ = cluster.start("s1 c1 c2")
    s1.register("db", 80)
    c1.register("web", 80)
    cluster.advance(1)
    cluster.isolate(c1)
    cluster.advance(40)
    (failed,) = verdicts(s1, "service=web")["Instances"]
    (unknown,) = verdicts(c1, "service=db")["Instances"]
    assert (failed["Status"], failed["Reason"]) == ("failed", "its host has failed")
    assert (unknown["Status"], unknown["Reason"]) == host(c1, "s1")
    assert unknown["Status"] == "unknown"


def test_service_that_lost_its_last_instance_is_listed_while_clients_look_it_up(cluster):
    (s1,) = cluster.start("s1")
    s1.register("web", 80)
    s1.put("agent/check/fail/service:web?note=refused")
    s1.put("agent/service/deregister/web")
    for _ in cluster.during(15, every_s=3):
        s1.dns("web.service")
    found = services(s1)["web"]
    assert (found["Status"], found["InstanceCount"]) == ("outage", 0)
    assert found["Reason"]
