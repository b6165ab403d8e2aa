"""docs/reference/routing.md: a lost datacenter costs few requests, and its return is noticed."""

import pytest

from tests.simulation.cluster import RPC
from tests.simulation.comparison.costs import counting_costs

pytestmark = pytest.mark.slow

REMOTE, LOCAL = ("NOERROR", [80]), ("NOERROR", [81])


def prefer_remote(cluster, agent, remote):
    """Make `web` resolve to an instance on `remote`, and fail over to one on `agent`."""
    remote.register("web", 80)
    agent.register("spare", 81)
    agent.put("routing/web", {"Failover": ["web.service.dc2", "spare"]})
    cluster.wait_until(lambda: agent.dns("web.service") == REMOTE)


def test_few_requests_keep_a_servers_last_result_for_other_agents(cluster):
    _, c1, c2, t1 = cluster.start("s1 c1 c2 t1")
    t1.register("web", 80)
    cluster.wait_until(lambda: c1.dns("web.service.dc2") == REMOTE)
    t1.power_off()
    for _ in range(2):
        with counting_costs(cluster) as costs:
            for _ in cluster.during(80, every_s=2):
                assert c1.dns("web.service.dc2") == REMOTE
                assert c2.dns("db.service.dc2") == ("SERVFAIL", [])
    assert costs["requests"] < 60  # Two idle clients send 40.
    assert c2.dns("web.service.dc2") == REMOTE


def test_raising_max_stale_in_an_outage_restores_a_name(cluster):
    _, c1, t1 = cluster.start("s1 c1 t1", dns_config={"max_stale": "20s"})
    t1.register("web", 80)
    cluster.wait_until(lambda: c1.dns("web.service.dc2") == REMOTE)
    t1.power_off()
    answers = [c1.dns("web.service.dc2") for _ in cluster.during(150, every_s=10)]
    assert answers[-1] == ("SERVFAIL", [])

    c1.settings["dns_config"] = {"max_stale": "24h"}
    c1.reload()
    cluster.wait_until(lambda: c1.dns("web.service.dc2") == REMOTE, within_s=3)


def test_policy_returns_through_any_server_that_regains_a_path(cluster):
    *servers, c1, t1 = cluster.start("s1 s2 s3 c1 t1")
    prefer_remote(cluster, c1, t1)
    for server in servers:
        cluster.isolate(t1)
        cluster.advance(15)
        assert c1.dns("web.service") == LOCAL
        cluster.heal()
        cluster.isolate(t1, among=[one for one in servers if one is not server])
        cluster.wait_until(lambda: c1.dns("web.service") == REMOTE, within_s=4)


def test_clients_pass_over_a_server_that_reaches_only_an_isolated_remote_server(cluster):
    *_, t1, t2, t3 = cluster.start("s1 s2 c1 c2 c3 c4 t1 t2 t3")
    t1.register("web", 80)
    cluster.isolate(t3, among=[t1, t2])
    cluster.isolate(cluster["s1"], traffic=RPC, among=[t1, t2])
    cluster.advance(30)
    for agent in cluster.agents():
        cluster.wait_until(lambda agent=agent: agent.dns("web.service.dc2") == REMOTE, within_s=10)


def test_denied_permissions_include_lookups_but_not_probes(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True, acl={"enforce": False})
    t1.register("web", 80)
    s1.put("acl/token/00000000-0000-0000-0000-000000000002", {"Policies": []})
    cluster.advance(3)
    cluster.stall_wan(1)
    assert s1.dns("web.service.dc2") == REMOTE
    cluster.advance(10)
    rules = str([token["Rules"] for token in t1.get("acl/denied")["Tokens"]])
    assert "web" in rules
    assert "probe" not in rules


@pytest.mark.parametrize("is_second_watched", [False, True])
def test_loss_of_the_local_servers_moves_no_traffic(cluster, is_second_watched):
    *servers, c1, _, t1, u1 = cluster.start("s1 s2 s3 c1 c2 t1 u1")
    t1.register("web", 80)
    u1.register("web", 83)
    c1.put("routing/web", {"Failover": ["web.service.dc2", "web.service.dc3"]})
    cluster.wait_until(lambda: c1.dns("web.service") == REMOTE and c1.dns("web.service.dc3").values)
    for _ in cluster.during(130, every_s=10):
        if is_second_watched:
            c1.dns("web.service.dc3")
    for server in servers:
        server.power_off()
    answers = [c1.dns("web.service") for _ in cluster.during(30, every_s=0.5)]
    assert answers == [REMOTE] * len(answers)
