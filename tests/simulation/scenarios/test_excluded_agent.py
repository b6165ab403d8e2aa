"""An agent whose node name another host holds answers nothing from its own frozen catalog."""

import pytest

from tests.simulation.clients import SERVFAIL

pytestmark = pytest.mark.slow

NAMES = ("web.service", "all.query")


def ports(node):
    return [node.dns(name).values for name in NAMES]


def exclude(cluster, old):
    """Let `old` cache its answers, and then lose its name to a new host, which is returned."""
    for node, port in (cluster["c2"], 80), (cluster["c3"], 81):
        node.register("web", port)
    cluster["s1"].post("query", {"Name": "all", "Service": {"Service": "web"}})
    cluster.advance(10)
    assert ports(old) == ports(old) == [[80, 81]] * 2
    assert len(old.get("health/service/web?passing")) == 2
    old.pause()
    cluster.advance(15)
    [new] = cluster.add("c9", node_name=old.name)
    if cluster.security:
        cluster.security.enroll(new)
    new.start()
    cluster.advance(15)
    old.resume()
    for _ in cluster.during(12, every_s=4):
        ports(old)
    return new


@pytest.mark.parametrize(("servers", "name"), [("s1", "c1"), ("s1 s2 s3", "s3")])
def test_servers_answer_for_an_excluded_agent_until_it_has_its_name_back(cluster, servers, name):
    *_, c3 = cluster.start(f"{servers} c1 c2 c3", secure=name == "s3")
    old = cluster[name]
    new = exclude(cluster, old)
    c3.put("agent/check/fail/service:web")
    cluster.advance(5)
    assert ports(old) == [[80]] * 2
    response = old.http("GET", "health/service/web?passing")
    assert response.status == 500 or len(response.json) == 1

    new.leave()
    cluster.advance(60)
    cluster.isolate(old, traffic=8300)
    assert ports(old) == [[80]] * 2


def test_excluded_agent_without_a_server_returns_servfail(cluster):
    s1, c1, *_ = cluster.start("s1 c1 c2 c3")
    exclude(cluster, c1)
    s1.kill()
    cluster.advance(10)
    assert [c1.dns(name) for name in NAMES] == [SERVFAIL] * 2
