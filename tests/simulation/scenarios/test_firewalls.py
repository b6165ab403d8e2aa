"""docs/discovery/firewalls.md: "Firewalls between clients"."""

from base64 import b64encode

import pytest

from tests.simulation.cluster import GOSSIP, RPC
from tests.simulation.model.runner import run_schedule

OLD, NEW = (b64encode(letter * 32).decode() for letter in (b"a", b"b"))
WEB = [{"name": "web", "port": 80}]


def start_behind_firewall(cluster, names, **settings):
    nodes = cluster.add(names, **settings)
    cluster.set_firewall("hub")
    cluster.launch(nodes)
    cluster.advance(3)
    return nodes


def all_serve_each_other(nodes):
    """Return whether every node lists exactly `nodes` as the healthy hosts of the service web."""

    def hosts(node):
        entries = node.http("GET", "health/service/web?passing&stale").json or ()
        return {entry["Node"]["Node"] for entry in entries}

    return all(hosts(node) == {one.name for one in nodes} for node in nodes)


def gauge(node, name):
    return next(one["Value"] for one in node.get("agent/metrics")["Gauges"] if one["Name"] == name)


def test_clients_that_start_behind_a_firewall_work_and_doctor_only_notes_it(cluster):
    s1, c1, c2, c3 = start_behind_firewall(cluster, "s1 c1 c2 c3", encrypt=OLD)
    for port, host in enumerate((c1, s1), 80):
        host.register("large", port, Meta={f"key{n}": "x" * 500 for n in range(8)})
    cluster.advance(0.2)
    assert c2.dns("large.service") == c3.dns("large.service") == ("NOERROR", [80, 81])

    for request, key in ((c1.post, NEW), (c1.put, NEW), (c1.delete, OLD)):
        request("operator/keyring", {"Key": key})
    assert c2.get("operator/keyring")[-1]["Keys"] == {NEW: 4}
    c1.put("node/maintenance/c2?enable=false")

    for node in s1, c1:
        report = node.get("agent/doctor")
        assert (report["Healthy"], report["Problems"]) == (True, [])
        [note] = report["Notes"]
        assert "depend on the servers: c1, c2" in note
    assert gauge(s1, "consul.serf.dependents") == 3


@pytest.mark.slow
@pytest.mark.parametrize("port", [GOSSIP, RPC])
def test_doctor_warns_of_a_client_that_cannot_reach_one_server(cluster, port):
    _, s2, _, c1, _ = start_behind_firewall(cluster, "s1 s2 s3 c1 c2")
    cluster.cut(c1, s2, port)
    cluster.advance(10)
    for node in (c1, s2) if port == GOSSIP else (c1,):
        found = [(one["Severity"], one["Text"]) for one in node.get("agent/doctor")["Details"]]
        text = "c1 cannot reach the server s2" if node is c1 else "the server s2 cannot reach c1"
        assert found == [("warning", f"{text} on port {port}")]

    cluster.isolate(c1)
    cluster.advance(60)
    assert any("is alone" in problem for problem in c1.doctor())


@pytest.mark.slow
def test_doctor_and_a_metric_report_the_limits_on_relaying(cluster, monkeypatch):
    monkeypatch.setattr("svcmesh.diagnostics.detectors.firewalls.DEPENDENTS_MAX", 1)
    monkeypatch.setattr("gossip.swim.extensions.ring_monitor.PROBES_MAX", 0)
    s1, c1, *_ = start_behind_firewall(cluster, "s1 c1 c2 c3")
    c1.pause()
    cluster.advance(1.3)
    c1.resume()
    problems = " ".join(s1.doctor())
    assert "3 clients depend on the servers, which relay for only 1" in problems
    assert "s1: reached its limit for relaying" in problems
    assert gauge(s1, "consul.serf.relay_overloaded") == 1
    cluster.advance(65)
    assert gauge(s1, "consul.serf.relay_overloaded") == 0


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "down_s"), [("stop", 2), ("kill", 50)])
def test_restarting_the_only_server_takes_no_client_out_of_dns(cluster, fault, down_s):
    s1, *clients = start_behind_firewall(cluster, "s1 c1 c2 c3")
    for port, client in enumerate(clients, 80):
        client.register("web", port)
    cluster.advance(5)
    for step, duration_s in (getattr(s1, fault), down_s), (s1.start, 10):
        step()
        for _ in cluster.during(duration_s, every_s=0.5):
            assert [one.dns("web.service").values for one in clients] == [[80, 81, 82]] * 3


@pytest.mark.slow
@pytest.mark.parametrize("down_s", [0, 3, 70])
def test_clients_soon_accept_the_only_server_with_an_empty_data_dir(cluster, down_s):
    s1, *clients = nodes = start_behind_firewall(cluster, "s1 c1 c2 c3 c4", services=WEB)
    cluster.advance(12)
    s1.kill()
    s1.wipe()
    cluster.advance(down_s)
    s1.start()

    def server_id(node):
        return next(one["Tags"]["id"] for one in node.get("agent/members") if one["Name"] == "s1")

    cluster.wait_until(lambda: {*map(server_id, clients)} == {server_id(s1)}, within_s=8)
    cluster.wait_until(lambda: all_serve_each_other(nodes), within_s=3)
    for _ in cluster.during(15, every_s=1):
        assert all_serve_each_other(nodes)


@pytest.mark.slow
@pytest.mark.parametrize(("servers", "outage_s"), [("s1", 20), ("s1", 70), ("s1 s2 s3", 70)])
def test_client_soon_drops_a_host_that_died_during_its_network_outage(cluster, servers, outage_s):
    *nodes, dead = start_behind_firewall(cluster, f"{servers} c1 c2 c3 c4", services=WEB)
    cluster.advance(12)
    cluster.isolate(nodes[-1])
    dead.power_off()
    cluster.advance(outage_s)
    cluster.heal()
    cluster.wait_until(lambda: all_serve_each_other(nodes), within_s=15)


@pytest.mark.slow
def test_client_without_join_addresses_finds_the_server_soon_after_a_reboot(cluster):
    s1, *clients = start_behind_firewall(cluster, "s1 c1 c2 c3 c4 c5 c6")
    cluster.advance(10)
    for client in clients[:3]:
        client.settings["retry_join"] = []
        client.power_off()
    cluster.advance(70)
    for client in clients[:3]:
        client.start()
    cluster.advance(2)
    assert len(s1.members()) == 7


@pytest.mark.slow
@pytest.mark.parametrize("firewall", ["hub reject", "zones drop", "dmz reject", "one-way drop"])
def test_promise_holds_while_a_server_fails_and_the_firewall_goes(cluster, firewall):
    schedule = (
        f"cluster s1 s2 s3 c1 c2 c3 c4; write all c1 a 1; settle; firewall {firewall}; "
        "promise c1; wait 6; promise c1 leave; power_off s1; promise c2 power_off; "
        "firewall open; promise c3; check"
    )
    assert run_schedule(cluster, schedule) == {}


@pytest.mark.slow
def test_servers_that_do_not_relay_violate_the_promise(cluster, monkeypatch):
    monkeypatch.setattr("svcmesh.cluster.lan.lan.is_hub", lambda _tags: False)
    # Anti-entropy alone can be fast enough once.
    schedule = "cluster s1 c1 c2 c3 c4; firewall hub" + "; wait 6; promise c1" * 5
    assert "firewall-promise" in run_schedule(cluster, schedule)


def test_client_forgets_comparisons_that_a_firewall_keeps_it_from_repeating(cluster):
    _, c1, _ = cluster.start("s1 c1 c2")

    def compared():
        peers = c1.get("agent/consistency")["Peers"]
        return [peer["Node"] for peer in peers if peer["Agrees"] is not None]

    cluster.advance(30)
    assert compared() == ["c2", "s1"]
    cluster.set_firewall("hub")
    cluster.advance(30)
    assert compared() == ["s1"]


@pytest.mark.slow
def test_doctor_names_an_outbound_only_client_and_not_the_clients_that_report_it(cluster):
    s1, c1, c2, *_ = nodes = cluster.add("s1 c1 c2 c3 c4 c5 c6")
    cluster.set_firewall("outbound-only", is_stateful=True)
    cluster.launch(nodes)
    cluster.advance(20)
    for node in s1, c2:
        [note] = node.get("agent/doctor")["Notes"]
        assert "accept no incoming gossip" in note
        assert note.endswith("servers: c1.")
    assert "cannot connect to this agent" in c1.get("agent/doctor")["Notes"][0]
