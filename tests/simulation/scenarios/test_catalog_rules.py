"""For every kind of record: success needs a disk, and an empty result a complete catalog."""

import errno

import pytest

from tests.simulation.clients import NXDOMAIN, SERVFAIL

slow = pytest.mark.slow

NAMES = {
    "service": "{}-local.service",
    "check": "{}-checked.service",
    "maintenance": "{}-drained.service",
    "external node": "{}-node.node",
    "external service": "{}-external.service",
    "external check": "{}-probed.service",
    "prepared query": "{}.query",
    "routing policy": "{}-routed.service",
}
"""For each kind of record, a name that resolves after `publish`, but not after `withdraw`."""


def register_external(agent, service, **fields):
    node = {"Node": "rds", "Address": "10.9.0.1", "Service": {"Service": service, "Port": 1}}
    agent.put("catalog/register", node | fields)


def publish(agent, prefix):
    for service in "local", "checked", "drained":
        agent.put("agent/service/register", {"Name": f"{prefix}-{service}", "Port": 80})
    agent.put("catalog/register", {"Node": f"{prefix}-node", "Address": "10.9.0.2"})
    for service in "db", f"{prefix}-external", f"{prefix}-probed":
        register_external(agent, service)
    agent.post("query", {"Name": prefix, "Service": {"Service": "db"}})
    agent.put(f"routing/{prefix}-routed", {"Targets": [{"Name": "db", "Weight": 1}]})


def withdraw(agent, prefix):
    agent.put(f"agent/service/deregister/{prefix}-local")
    agent.put(
        "agent/check/register", {"Name": prefix, "TTL": "1h", "ServiceID": f"{prefix}-checked"}
    )
    agent.put(f"agent/service/maintenance/{prefix}-drained?enable=true")
    agent.put("catalog/deregister", {"Node": f"{prefix}-node"})
    agent.put("catalog/deregister", {"Node": "rds", "ServiceID": f"{prefix}-external"})
    check = {"Name": prefix, "Status": "critical", "ServiceID": f"{prefix}-probed"}
    register_external(agent, f"{prefix}-probed", Check=check)
    (query,) = (one for one in agent.get("query") if one["Name"] == prefix)
    agent.delete(f"query/{query['ID']}")
    agent.delete(f"routing/{prefix}-routed")


def answers(agent, prefix):
    return {kind: agent.dns(name.format(prefix), "A") for kind, name in NAMES.items()}


def resolved(agent, prefix):
    return [kind for kind, answer in answers(agent, prefix).items() if answer.values]


def assert_unknown(agent, prefix):
    assert answers(agent, prefix) == dict.fromkeys(NAMES, SERVFAIL)
    paths = [
        f"health/service/{prefix}-local",
        f"health/checks/{prefix}-checked",
        f"catalog/node/{prefix}-node",
        f"catalog/service/{prefix}-external",
        f"query/{prefix}/execute",
        f"routing/{prefix}-routed",
    ]
    assert {path: agent.http("GET", path).status for path in paths} == dict.fromkeys(paths, 500)


def is_complete(*agents):
    return all(agent.dns("nothing.service") == NXDOMAIN for agent in agents)


@pytest.mark.parametrize("stop", ["power_off", pytest.param("stop", marks=slow)])
def test_writes_without_servers_survive_a_restart_of_the_accepting_agent(cluster, stop):
    s1, c1 = cluster.start("s1 c1")
    publish(c1, "old")
    s1.power_off()
    publish(c1, "new")
    withdraw(c1, "old")
    getattr(c1, stop)()
    s1.start()
    c1.start()
    cluster.advance(10)
    assert resolved(s1, "new") == resolved(c1, "new") == [*NAMES]
    assert resolved(s1, "old") == resolved(c1, "old") == []


@slow
def test_host_that_returns_after_a_week_revives_nothing(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    publish(c1, "old")
    cluster.advance(5)
    cluster.isolate(c2)
    register_external(c2, "old-external")
    c2.power_off()
    cluster.heal()
    withdraw(c1, "old")
    cluster.skip(hours=7 * 24)
    c2.start()
    for _ in cluster.during(15, every_s=3):
        assert resolved(s1, "old") == resolved(c2, "old") == []
    assert is_complete(c2)


@slow
def test_write_on_a_full_disk_succeeds_only_if_a_server_has_saved_it(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.disk_error = errno.ENOSPC
    register_external(c1, "db")
    s1.disk_error = errno.ENOSPC
    failed = c1.http("PUT", "catalog/deregister", {"Node": "rds"})
    assert (failed.status, "in effect" in failed.text) == (500, True)
    assert c1.dns("db.service") == NXDOMAIN
    for agent in s1, c1:
        agent.power_off()
    s1.disk_error = 0
    s1.start()
    cluster.wait_until(lambda: s1.dns("db.service").values == [1])


def clients_without_their_server(cluster):
    """Restart two clients that have seen the records `old`, but not `new`."""
    s1, c1, c2 = cluster.start("s1 c1 c2")
    publish(c1, "old")
    cluster.advance(5)
    c1.power_off()
    c2.power_off()
    publish(s1, "new")
    s1.power_off()
    c1.start()
    c2.start()
    cluster.advance(12)
    return s1, c1, c2


@slow
def test_clients_that_sync_only_with_each_other_deny_nothing(cluster):
    s1, c1, c2 = clients_without_their_server(cluster)
    assert resolved(c2, "old") == [*NAMES]
    assert_unknown(c2, "new")
    s1.start()
    for _ in cluster.during(5, every_s=0.5):
        assert NXDOMAIN not in answers(c2, "new").values()
    cluster.wait_until(lambda: is_complete(s1, c1, c2), within_s=10)
    assert resolved(c2, "new") == [*NAMES]


@slow
def test_only_force_leave_ends_the_wait_for_a_lost_server(cluster):
    _, c1, c2 = clients_without_their_server(cluster)
    (c3,) = cluster.add("c3", retry_join=[c1.ip])
    c3.start()
    for agent in c1, c2, c3:
        cluster.advance(10)
        agent.kill()
        agent.start()
    cluster.skip(hours=75)
    for agent in c1, c2, c3:
        assert_unknown(agent, "new")
        assert "(s1)" in str(agent.get("agent/doctor"))
    c3.put("agent/force-leave/s1")
    cluster.wait_until(lambda: is_complete(c1, c2, c3))


@slow
@pytest.mark.parametrize("has_addresses", [True, False])
@pytest.mark.parametrize("stop", ["stop", "kill"])
def test_restarted_client_denies_nothing_however_it_was_stopped(cluster, stop, has_addresses):
    s1, c1 = cluster.start("s1 c1")
    cluster.advance(2)
    s1.power_off()
    if not has_addresses:
        c1.settings["retry_join"] = []
    for _ in range(2):
        getattr(c1, stop)()
        c1.start()
        cluster.advance(12)
        assert_unknown(c1, "new")
    c1.put("agent/force-leave/s1")
    cluster.wait_until(lambda: is_complete(c1), within_s=5)


@slow
@pytest.mark.parametrize(
    ("file", "awaited"), [("peers", "unknown-peers"), ("fallen", "s1"), ("clocks", "s1")]
)
def test_client_with_a_damaged_member_file_denies_nothing(cluster, file, awaited):
    s1, c1 = cluster.start("s1 c1")
    cluster.advance(2)
    s1.power_off()
    c1.power_off()
    (c1.data_dir / "serf" / f"{file}.json").write_text("{")
    c1.settings["retry_join"] = []
    c1.start()
    cluster.advance(12)
    assert_unknown(c1, "new")
    c1.put(f"agent/force-leave/{awaited}")
    cluster.wait_until(lambda: is_complete(c1), within_s=5)


@slow
def test_new_agent_denies_names_only_if_it_has_no_join_addresses(cluster):
    _, c1, c2 = cluster.add("s1 c1 c2")
    c2.settings["retry_join"] = []
    c1.start()
    c2.start()
    assert is_complete(c2)
    cluster.advance(30)
    assert_unknown(c1, "new")


@slow
@pytest.mark.parametrize(("names", "returning"), [("s1 c1", 1), ("c1 c2 c3", 2)])
def test_leader_and_cluster_without_servers_need_no_lost_client(cluster, names, returning):
    agents = cluster.start(names)
    cluster.advance(2)
    for agent in agents:
        agent.power_off()
    for agent in agents[:returning]:
        agent.start()
    cluster.wait_until(lambda: is_complete(*agents[:returning]), within_s=15)
    assert agents[0].get("health/state/warning") == []


@slow
def test_new_leader_completes_the_catalog_of_clients_that_wait_for_a_lost_server(cluster):
    _, c1, c2 = clients_without_their_server(cluster)
    (s2,) = cluster.add("s2", retry_join=[c1.ip])
    s2.start()
    cluster.wait_until(lambda: is_complete(s2, c1, c2))
    assert resolved(s2, "old") == ["service", "check", "maintenance"]
    [set_aside] = c2.data_dir.glob("*.set-aside")
    s2.put("catalog/import", set_aside.read_bytes())
    assert resolved(s2, "old") == [*NAMES]


@slow
def test_one_hung_peer_does_not_make_an_agent_alone(cluster):
    *_, hung = cluster.start("s1 s2 s3")
    for _ in range(8):
        cluster.advance(10.37)
        hung.pause()
        cluster.advance(12)
        hung.resume()
    assert not [line for line in cluster.log.lines if "lost contact" in line]


def test_agent_whose_clock_is_behind_overwrites_a_record_that_it_has_received(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.clock_offset_s = -3600
    s1.put("catalog/register", {"Node": "db", "Address": "192.0.2.1"})
    cluster.wait_until(lambda: c1.dns("db.node", "A").values)

    c1.put("catalog/register", {"Node": "db", "Address": "192.0.2.2"})

    assert [agent.dns("db.node", "A").values for agent in (s1, c1)] == [["192.0.2.2"]] * 2


@pytest.mark.parametrize("field", ["Node", "ServiceID", "CheckID"])
def test_deregistering_an_overlong_id_does_not_stop_replication(cluster, field):
    (s1,) = cluster.start("s1")
    s1.put("catalog/deregister", {"Node": "rds", field: "x" * 70_000})
    register_external(s1, "db")

    (c1,) = cluster.start("c1")

    assert c1.dns("db.service") == ("NOERROR", [1])
