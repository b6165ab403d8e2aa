"""One application's writes harm no other host, whichever way the changes travel."""

import pytest

from svcmesh.catalog.replica import codec
from svcmesh.catalog.replica.budget import limits, pacing
from tests.simulation.kernel import processes
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.scenarios.write_loops import Loop, external, own, start, sync_job

pytestmark = pytest.mark.slow


def metric(node, name):
    lines = node.http("GET", "agent/metrics?format=prometheus").text.splitlines()
    return float(dict(line.rsplit(" ", 1) for line in lines)[f"consul_catalog_{name}"])


def received_per_s(cluster, node, seconds):
    before = metric(node, "records_received_total")
    cluster.advance(seconds)
    return (metric(node, "records_received_total") - before) / seconds


def ports(node, path="app"):
    return sorted(one["ServicePort"] for one in node.get(f"catalog/service/{path}"))


def assert_confirmed_at_once(cluster, writer, request):
    began_at = cluster.now
    response = writer.http("PUT", *request)
    assert (response.status, response.headers.get("x-svcmesh-unconfirmed")) == (200, None)
    assert cluster.now - began_at < 0.05


def large(port, name="app"):
    return own(port, name, Tags=["x" * 1500])


@pytest.mark.parametrize(
    ("way", "write"),
    [("direct", own), ("direct", large), ("tree", external), ("hubs", external), ("hubs", large)],
)
def test_loop_over_one_instance_is_coalesced_and_reported(cluster, monkeypatch, way, write):
    s1, c1, c2, _ = start(cluster, monkeypatch, way)
    loop = Loop(c1, write, 0.025)
    cluster.advance(3)
    assert c2.doctor() == []
    assert 3 < received_per_s(cluster, c2, 9) < (16 if write is external else 8)

    assert_confirmed_at_once(cluster, c1, write(80, "other"))
    assert ports(s1, "other") == [80]
    cluster.wait_until(lambda: ports(c2, "other"), within_s=1)
    for node in s1, c1, c2:
        assert node.doctor() == [
            'c1: stays at its catalog write budget, and writes the service "app" most'
        ]
    assert [metric(node, "at_write_budget") for node in (c1, c2)] == [1, 0]

    loop.is_running = False
    cluster.advance(0.6)
    assert ports(c2) == [loop.last]
    cluster.advance(15)
    assert (c2.doctor(), metric(c1, "at_write_budget")) == ([], 0)


@pytest.mark.parametrize(("way", "end"), [("direct", "stop"), ("tree", "leave"), ("hubs", "kill")])
def test_job_at_its_byte_budget_weakens_no_guarantee(cluster, monkeypatch, way, end):
    monkeypatch.setattr(limits, "BURST_BYTES", 1)
    monkeypatch.setattr(limits, "BURST_WRITES_PER_RECORD", 1)
    monkeypatch.setattr(limits, "BYTES_PER_S", 1)
    # A longer tick leaves time for the requests that must not wait for it.
    monkeypatch.setattr(pacing, "TICK_S", 0.8)
    s1, c1, c2, c3 = start(cluster, monkeypatch, way)
    c1.put(*external(1))
    c1.put(*external(80, "db"))
    session = c3.put("session/create")["ID"]
    loop = Loop(c1, sync_job, 0.2)
    cluster.advance(5)

    assert_confirmed_at_once(cluster, c1, ("catalog/deregister", {"Node": "db", "ServiceID": "db"}))
    assert ports(s1, "db") == []
    c1.put(*own(80, "web"))
    cluster.wait_until(lambda: ports(c2, "web") and not ports(c2, "db"), within_s=1)

    loop.is_running = False
    c1.put(*sync_job(9998))
    assert ports(c2) != ports(c1) == ports(s1) != ports(c3)
    assert ports(c2, "app?consistent") == ports(c1)
    assert c3.put(f"kv/lock?acquire={session}")
    assert ports(c3) == ports(c1)

    c1.put(*sync_job(9999))
    getattr(c1, end)()
    cluster.wait_until(lambda: 9999 in ports(c2), within_s=6 if end == "kill" else 0.01)


@pytest.mark.parametrize("way", ["direct", "tree", "hubs"])
def test_agent_that_cannot_keep_up_stays_alive_says_so_and_catches_up(cluster, monkeypatch, way):
    decode = codec._decode_entries

    def decode_slowly_on_c2(packed, is_external):
        if scheduler.process.host.name == "c2":
            processes.sleep(0.02 * len(packed))
        return decode(packed, is_external)

    monkeypatch.setattr(codec, "_decode_entries", decode_slowly_on_c2)
    s1, c1, c2, c3 = start(cluster, monkeypatch, way)
    c2.register("web", 80)
    c1.put(*external(1))
    loop = Loop(c1, sync_job, 0.25)
    for _ in cluster.during(14, every_s=0.25):
        asked_at = cluster.now
        assert c3.dns("web.service").values == c2.dns("web.service").values == [80]
        assert cluster.now - asked_at < 0.5
    s1.register("other", 80)
    cluster.wait_until(lambda: ports(c3, "other"), within_s=1)
    assert any(problem.startswith("c2: cannot keep up") for problem in c2.doctor())
    assert [metric(node, "lagging") for node in (c2, c3)] == [1, 0]
    assert metric(c2, "broadcasts_dropped_total") > metric(c3, "broadcasts_dropped_total") == 0

    loop.is_running = False
    cluster.advance(0.1)
    assert ports(c2) != ports(c1)
    if way == "direct":
        assert ports(c2, "app?consistent") == ports(c1)
    cluster.wait_until(lambda: ports(c2) == ports(c1) and not metric(c2, "lagging"), within_s=90)
