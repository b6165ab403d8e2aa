"""A name that ACLs hide from DNS is an outage only for clients that have resolved it before."""

import pytest

from tests.simulation.scenarios.outages import keep_asking, outages

slow = pytest.mark.slow
ANONYMOUS = "acl/token/00000000-0000-0000-0000-000000000002"


def allow(server, rules):
    """Replace the permissions of the token that DNS uses."""
    policy = server.put(
        "acl/policy", {"Name": f"p{len(server.get('acl/policies'))}", "Rules": rules}
    )
    server.put(ANONYMOUS, {"Policies": [{"ID": policy["ID"]}]})


@pytest.mark.parametrize(
    ("name", "kept"),
    [
        ("web.service", "node"),
        *(
            pytest.param(*case, marks=slow)
            for case in [
                ("web.service", "service"),
                ("blue.web.service", "node"),
                ("alias.service", "node"),
                ("alias.service", "service"),
                ("near.query", "node"),
            ]
        ),
    ],
)
def test_denial_of_a_name_in_use_is_an_outage_until_it_is_undone(cluster, name, kept):
    s1, c1 = cluster.start("s1 c1", secure=True)
    s1.register("web", 80, Tags=["blue"])
    s1.put("routing/alias", {"Targets": [{"Name": "web", "Weight": 1}]})
    s1.http("POST", "query", {"Name": "near", "Service": {"Service": "web"}})
    keep_asking(cluster, c1, 6, name)
    before = s1.get(ANONYMOUS)
    allow(s1, f'{kept}_prefix "" {{ policy = "read" }}')
    keep_asking(cluster, c1, 21, name)
    service = "alias" if "alias" in name else "web"
    assert outages(s1) == [service]
    assert "ACLs" in s1.get("agent/overview")["Summary"]
    if name == "web.service":
        series = 'consul_service_available{service="web",name="web"} 0'
        assert series in s1.http("GET", "agent/metrics/services").text
    s1.put(ANONYMOUS, before)
    keep_asking(cluster, c1, 21, name)
    assert outages(s1) == []


@slow
def test_name_that_was_always_hidden_is_only_a_warning(cluster):
    (s1,) = cluster.start("s1", secure=True)
    allow(s1, 'node_prefix "" { policy = "read" }')
    cluster.advance(1)
    s1.register("web", 80)
    keep_asking(cluster, s1, 15)
    assert outages(s1) == []
    assert "ACLs hid a name from DNS" in str(s1.get("agent/doctor")["Details"])


@slow
def test_outage_of_a_query_with_its_own_token_is_not_blamed_on_the_token_for_dns(cluster):
    (s1,) = cluster.start("s1", secure=True)
    allow(s1, 'node_prefix "" { policy = "read" }')
    s1.register("web", 80)
    token = s1.put("acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})["SecretID"]
    service = {"Service": "web", "OnlyPassing": True}
    s1.post("query", {"Name": "near", "Token": token, "Service": service})
    keep_asking(cluster, s1, 6, "near.query")
    assert s1.dns("near.query").values == [80]
    s1.put("agent/check/warn/service:web")
    keep_asking(cluster, s1, 15, "near.query")
    assert outages(s1) == ["web"]
    assert "ACLs" not in s1.get("agent/overview")["Summary"]
