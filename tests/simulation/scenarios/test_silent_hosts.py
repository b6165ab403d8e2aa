"""docs/discovery/membership.md: "Suspected nodes"."""

import pytest

BOUND_S = 1.6


def ports(entries):
    return sorted(entry["Service"]["Port"] for entry in entries)


def test_silent_host_leaves_and_rejoins_every_lookup_without_a_failover(cluster):
    s1, c1, c2, t1 = cluster.start("s1 c1 c2 t1")
    c1.register("web", 81)
    c2.register("web", 82)
    t1.register("web", 90)
    s1.post("query", {"Name": "any", "Service": {"Service": "web", "Failover": {"NearestN": 1}}})
    s1.post("query", {"Name": "near", "Service": {"Service": "web", "Near": "_agent"}})
    policy = {"Targets": [{"Name": "web.service.dc1"}], "Failover": ["web.service.dc2"]}
    t1.put("agent/service/register", {"ID": "web2", "Name": "web", "Port": 91})
    for server in s1, t1:
        server.put("routing/alias", policy | {"MinHealthy": 2})
    cluster.advance(2)
    session = c2.put("session/create")["ID"]

    def assert_all_return(expected):
        for name in "web.service", "any.query", "near.query":
            assert c1.dns(name) == ("NOERROR", expected), name
        assert ports(c1.get("health/service/web?routed")) == expected
        assert ports(c1.get("query/any/execute")["Nodes"]) == expected
        for node in c1, t1:
            for name in "web.service.dc1", "alias.service":
                assert node.dns(name) == ("NOERROR", expected), (node, name)
            assert ports(node.get("health/service/alias?routed")) == expected

    assert_all_return([81, 82])
    cluster.isolate(c2)
    cluster.advance(BOUND_S + 0.2)
    assert_all_return([81])
    assert ports(c1.get("health/service/web?passing")) == [81, 82]

    cluster.heal()
    cluster.advance(1)
    assert_all_return([81, 82])
    assert s1.get(f"session/info/{session}")


@pytest.mark.parametrize(
    ("fault", "settings", "expected"),
    [
        ("power_off", {}, [81]),
        pytest.param("pause", {}, [81, 82], marks=pytest.mark.slow),
        pytest.param("power_off", {"gossip_lan": {"ring_pings": False}}, [81, 82]),
        pytest.param(
            "power_off",
            {"dns_config": {"omit_suspected_nodes": False}},
            [81, 82],
            marks=pytest.mark.slow,
        ),
    ],
)
def test_only_a_silent_host_is_omitted_and_settings_turn_that_off(
    cluster, fault, settings, expected
):
    s1, c1, c2 = cluster.start("s1 c1 c2", **settings)
    c1.register("web", 81)
    c2.register("web", 82)
    cluster.advance(2)

    getattr(c2, fault)()
    cluster.advance(1 if fault == "pause" else BOUND_S)

    assert ports(s1.get("health/service/web?routed")) == expected
