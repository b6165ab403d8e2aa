"""Blocking queries with an index that another agent or another query returned."""

from itertools import cycle, islice

import pytest


def watch(agent, path, index=0):
    return int(agent.http("GET", f"{path}&index={index}&wait=1m").headers["x-consul-index"])


@pytest.mark.parametrize("path", ["health/service/web?passing", "health/service/web?routed"])
def test_watch_behind_a_round_robin_load_balancer_does_not_spin(cluster, path):
    agents = cluster.start("s1 c1")
    agents[0].put("agent/service/register", {"Name": "web", "Port": 80})
    agents[0].put("routing/web", {"Targets": [{"Name": "web", "Weight": 1}]})
    cluster.advance(2)
    started_at, index = cluster.now, 0
    for agent in islice(cycle(agents), 11):
        index = watch(agent, path, index)
    # The first request has no index, and each agent answers at most one more at once.
    assert 8 <= cluster.now - started_at < 11


def test_repeated_foreign_index_does_not_delay_a_change(cluster):
    (s1,), path = cluster.start("s1"), "health/service/web?passing"
    started_at, before = cluster.now, watch(s1, path, 2**52)
    s1.put("agent/service/register", {"Name": "web", "Port": 80})
    assert watch(s1, path, 2**52) > before
    blocked = s1.begin("GET", f"{path}&index={2**52}")
    cluster.advance(0.1)
    s1.put("agent/service/deregister/web")
    assert blocked.wait().json == []
    assert cluster.now - started_at < 0.9


@pytest.mark.parametrize("event", ["stop", "kill", "replace", "upgrade"])
def test_watch_sees_a_change_on_a_restarted_or_replaced_agent(cluster, event):
    (s1, c1), path = cluster.start("s1 c1"), "health/service/web?passing"
    before = watch(c1, path, 2**29)
    c1.kill() if event == "kill" else c1.stop()
    if event == "replace":
        c1.wipe()
    elif event == "upgrade":
        before = 57546142112416
        (c1.data_dir / "index").write_text(str(before + 2**20))
    s1.register("web", 80)
    c1.start()
    started_at, response = cluster.now, c1.http("GET", f"{path}&index={before}&wait=1m")
    assert cluster.now - started_at < 10
    assert len(response.json) == 1
    lowest = 0 if event == "upgrade" else before
    assert lowest < int(response.headers["x-consul-index"]) < 2**31


@pytest.mark.parametrize("path", ["health/service/web?passing", "health/service/web?routed"])
def test_watcher_with_a_foreign_index_blocks_again_and_sees_the_next_change(cluster, path):
    (s1,) = cluster.start("s1")
    s1.register("web", 80)
    s1.put("routing/web", {"Targets": [{"Name": "web", "Weight": 1}]})
    own, alias = watch(s1, path), watch(s1, path, 2**30)
    assert own < 2**30 < alias
    assert s1.http("GET", f"{path}&index={alias}&wait=5s").index == alias

    blocked = [s1.begin("GET", f"{path}&index={index}") for index in (own, alias, own, alias)]
    cluster.advance(5)
    assert not any(request.is_done() for request in blocked)
    s1.register("web", 81)
    responses = [request.wait(1) for request in blocked]
    assert {response.json[0]["Service"]["Port"] for response in responses} == {81}
    assert [response.index for response in responses] == [watch(s1, path), alias + 1] * 2
    assert own < watch(s1, path) < own + 10


def test_watcher_with_a_foreign_index_does_not_wake_one_with_the_agents_own(cluster):
    (s1,), path = cluster.start("s1"), "health/service/web?passing"
    own, alias = watch(s1, path), watch(s1, path, 2**30)
    first = s1.begin("GET", f"{path}&index={alias}")
    cluster.advance(0.1)
    second = s1.begin("GET", f"{path}&index={own}")
    cluster.advance(0.1)
    s1.register("web", 80)
    assert first.wait(1).index == alias + 1
    own, started_at = second.wait(1).index, cluster.now
    assert s1.http("GET", f"{path}&index={own}&wait=5s").index == own
    assert cluster.now - started_at >= 5


@pytest.mark.slow
def test_cache_for_another_datacenter_does_not_share_one_clients_alias(cluster):
    (s1, t1), path = cluster.start("s1 t1"), "health/service/web?dc=dc2&cached"
    t1.register("web", 80)
    own = s1.http("GET", path).index
    assert s1.http("GET", f"{path}&index={2**30}").index > 2**30
    cached = s1.http("GET", path)
    assert (cached.headers["x-cache"], cached.index) == ("HIT", own)


@pytest.mark.parametrize("path", ["kv/app/a?stale", "kv/app/?recurse", "kv/app/?keys"])
def test_kv_watch_that_keeps_its_index_from_before_a_restore_does_not_spin(cluster, path):
    s1, c1 = cluster.start("s1 c1")
    s1.put("kv/app/a", "good")
    snapshot = s1.http("GET", "snapshot").body
    s1.put("kv/app/a", "mistake")
    highest = watch(c1, path)
    waiting = c1.begin("GET", f"{path}&index={highest}")
    cluster.advance(1)
    s1.put("snapshot", snapshot)
    cluster.wait_until(waiting.is_done, within_s=0.2)
    started_at = cluster.now
    assert all(watch(c1, path, highest) < highest for _ in range(4))
    assert 2 <= cluster.now - started_at < 2.5


def test_kv_query_with_an_older_or_unknown_index_returns_at_once(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.put("kv/a", 1)
    current, started_at = watch(c1, "kv/a?stale"), cluster.now
    for index in (current - 1, current + 1000):
        assert watch(c1, "kv/a?stale", index) == current
    assert cluster.now - started_at < 0.2
