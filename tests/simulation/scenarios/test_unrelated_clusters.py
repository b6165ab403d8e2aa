"""docs/reference/catalog-guarantees.md#unrelated-clusters: two clusters never mix by accident.

Production has the hosts s1 and c1, and staging those numbered from 7.
"""

import errno
import shutil

import pytest
from msgspec.structs import replace

from svcmesh.catalog import admission
from svcmesh.cluster.common.joining import SEARCH_S
from tests.simulation.clients import NXDOMAIN
from tests.simulation.node import FAILED

slow = pytest.mark.slow
STAY = {"leave_on_terminate": False}


def register(agent, name, port):
    service = {"Service": name, "Port": port}
    agent.put("catalog/register", {"Node": name, "Address": "192.0.2.1", "Service": service})


def ports(agent, name):
    return agent.dns(f"{name}.service").values


def set_aside(host):
    return list(host.data_dir.glob("*.set-aside"))


def point_at(host, other):
    host.settings["retry_join"] = [other.ip]


def two_clusters(cluster, production="s1 c1", staging="s7 c7 c8"):
    """Return the hosts of both. Staging's records are newer, so they would win a merge."""
    hosts = []
    for start, names, port in (cluster.start, production, 1), (cluster.start_unrelated, staging, 7):
        nodes = start(names, retry_join=[f"{names.split()[0]}.test"], **STAY)
        nodes[0].register("web", port, Check=None)
        for name in "db", "cache", f"only-{port}":
            register(nodes[0], name, port)
        hosts += nodes
    nodes[0].put("catalog/deregister", {"Node": "cache"})
    cluster.advance(5)
    return hosts


def assert_only_production(*agents):
    for agent in agents:
        found = [ports(agent, name) for name in ("web", "db", "cache", "only-7")]
        assert found == [[1], [1], [1], []], agent


def assert_apart(cluster, production, staging, *, seconds=80):
    cluster.advance(seconds)
    for side in production, staging:
        for agent in side:
            assert agent.members() == sorted(one.name for one in side), agent
    assert_only_production(*production)
    assert [ports(agent, "db") for agent in staging] == [[7]] * len(staging)
    joined = [line for line in cluster.log.lines if "member joined" in line]
    assert not [line for line in joined if " c1 " in line and " c7 " in line]


@slow
@pytest.mark.parametrize("down_s", [0, 3, 60])
@pytest.mark.parametrize("has_servers", [True, False])
def test_old_pool_does_not_merge_through_a_wiped_host(cluster, has_servers, down_s):
    names = ("s1 c1", "s7 c7 c8") if has_servers else ("c2 c1", "c9 c7 c8")
    first, c1, other, c7, c8 = two_clusters(cluster, *names)
    c8.stop()
    c8.wipe()
    cluster.advance(down_s)
    point_at(c8, first)
    c8.start()

    assert_apart(cluster, [first, c1, c8], [other, c7])


@slow
def test_restarted_pool_remembers_the_node_id_of_a_host_that_moved_during_the_outage(cluster):
    c2, c1, c9, c7, c8 = two_clusters(cluster, "c2 c1", "c9 c7 c8")
    for host in c9, c7, c8:
        host.power_off()
    c8.wipe()
    point_at(c8, c2)
    for host in c8, c9, c7:
        host.start()

    assert_apart(cluster, [c2, c1, c8], [c9, c7])


@slow
@pytest.mark.parametrize("down_s", [0, 60])
def test_old_pool_does_not_merge_through_a_host_that_keeps_its_node_id(cluster, down_s):
    s1, c1, s7, c7, c8 = two_clusters(cluster)
    c8.stop()
    shutil.rmtree(c8.data_dir / "serf")
    cluster.advance(down_s)
    point_at(c8, s1)
    c8.start()

    assert_apart(cluster, [s1, c1, c8], [s7, c7])
    assert s7.members(FAILED) == ["c8"]


@slow
def test_clients_that_start_before_their_server_do_not_follow_a_moved_host(cluster):
    s1, c1, s7, c7, c8 = two_clusters(cluster)
    for host in s7, c7, c8:
        host.power_off()
    point_at(c8, s1)
    c8.start()
    cluster.advance(90)
    c7.start()
    cluster.advance(200)
    s7.start()

    assert_apart(cluster, [s1, c1, c8], [s7, c7], seconds=60)


@slow
def test_client_that_contacts_two_clusters_at_once_joins_only_one(cluster):
    s1, c1, s7, c7, c8 = two_clusters(cluster)
    [c2] = cluster.add("c2", retry_join=[s1.ip, s7.ip])
    c2.start()
    cluster.advance(1)

    production, staging = [s1, c1], [s7, c7, c8]
    (production if "s1" in c2.members() else staging).append(c2)
    assert_apart(cluster, production, staging, seconds=40)


@slow
def test_client_that_redials_one_cluster_while_it_joins_another_is_a_member_of_one(cluster):
    s1, c1, s7, c7, c8 = two_clusters(cluster)
    c8.kill()
    cluster.wait_until(lambda: s7.members(FAILED))
    point_at(c8, s1)
    c8.start()
    cluster.advance(1)

    production, staging = [s1, c1], [s7, c7]
    assert ["c8" in server.members() for server in (s1, s7)].count(True) == 1
    (production if "s1" in c8.members() else staging).append(c8)
    assert_apart(cluster, production, staging, seconds=40)


@pytest.mark.parametrize("down_s", [0, pytest.param(60, marks=slow)])
def test_wiped_host_rejoins_its_own_cluster(cluster, down_s):
    s1, c1, c2 = cluster.start("s1 c1 c2", **STAY)
    c2.stop()
    c2.wipe()
    cluster.advance(down_s)
    c2.start()
    c2.register("web", 80)

    cluster.wait_until(lambda: ports(s1, "web") == ports(c1, "web") == [80], within_s=3)


@pytest.mark.parametrize("name", ["s7", "c7"])
def test_join_is_refused_and_the_log_and_doctor_name_the_other_cluster(cluster, name):
    s1, c1 = cluster.start("s1 c1")
    joiner = next(one for one in cluster.start_unrelated("s7 c7") if one.name == name)
    cluster.advance(2)
    cluster_id = (c1.data_dir / "cluster-id").read_text()

    response = joiner.http("PUT", f"agent/join/{c1.ip}")

    assert (response.status, cluster_id in response.text) == (500, True)
    assert (s1.members(), joiner.members()) == (["c1", "s1"], ["c7", "s7"])
    refusal = f"refused to merge with cluster {cluster_id}"
    assert refusal in str(joiner.get("agent/doctor")["Problems"])
    assert any(refusal in line for line in cluster.log.lines)
    cluster.skip(hours=0.1)
    assert refusal not in str(joiner.get("agent/doctor")["Problems"])


def test_restarted_server_is_refused_by_a_cluster_in_its_join_addresses(cluster):
    s1, _ = cluster.start("s1 c1")
    [s7] = cluster.start_unrelated("s7")
    point_at(s7, s1)
    s7.restart()
    cluster.advance(5)

    assert (s1.members(), s7.members()) == (["c1", "s1"], ["s7"])


def move(cluster, hosts, staging, target, *, down_h=0):
    for host in staging:
        host.power_off()
    if down_h:
        cluster.skip(hours=down_h)
    for host in hosts:
        point_at(host, target)
        host.start()


@slow
def test_moved_client_sets_its_records_aside_until_an_operator_deletes_them(cluster):
    s1, c1, s7, c7 = two_clusters(cluster, staging="s7 c7")
    move(cluster, [c7], [s7, c7], s1)

    cluster.advance(SEARCH_S - 1)
    for _ in cluster.during(5, every_s=0.1):
        assert c7.dns("only-1.service") != NXDOMAIN
    assert_only_production(s1, c1, c7)
    [path] = set_aside(c7)
    assert any(f"setting them aside in {path}" in line for line in cluster.log.lines)
    c7.kill()
    c7.start()
    cluster.advance(5)
    assert_only_production(s1, c1, c7)
    assert c7.get("agent/consistency")["Agrees"]
    assert set_aside(c7) == [path]
    assert str(path) in str(c7.get("agent/doctor")["Problems"])
    path.unlink()
    assert "aside" not in str(c7.get("agent/doctor")["Problems"])


@slow
def test_client_serves_its_records_until_it_meets_the_cluster_and_keeps_its_new_writes(cluster):
    s1, c1, s7, c7 = two_clusters(cluster, staging="s7 c7")
    cluster.cut(c7, s1)
    move(cluster, [c7], [s7, c7], s1)
    cluster.advance(12)
    assert ports(c7, "db") == [7]
    register(c7, "new", 3)

    cluster.heal()
    cluster.wait_until(lambda: ports(c1, "new") == [3])
    cluster.advance(3)
    assert_only_production(s1, c1, c7)
    c7.kill()
    cluster.isolate(c7)
    c7.start()
    cluster.advance(12)
    assert (ports(c7, "new"), ports(c7, "db")) == ([3], [1])


@slow
def test_clients_that_move_together_do_not_pass_the_records_on(cluster):
    s1, c1, s7, c7, c8 = two_clusters(cluster)
    for host in s7, c7, c8:
        host.power_off()
    c7.start()
    c8.start()
    cluster.advance(15)

    c7.put(f"agent/join/{s1.ip}")
    cluster.advance(10)

    assert_only_production(s1, c1, c7, c8)


@slow
@pytest.mark.parametrize("fault", ["damaged", "outdated", "full disk", "no cluster-id"])
def test_journal_in_any_condition_is_kept_from_the_other_cluster(cluster, fault):
    s1, c1, s7, c7 = two_clusters(cluster, staging="s7 c7")
    if fault == "outdated":
        s7.power_off()
        register(c7, "only-7", 8)
    c7.stop()
    if fault == "damaged":
        (c7.data_dir / "external.checksum").write_text("1")
    elif fault == "no cluster-id":
        (c7.data_dir / "cluster-id").unlink()
    c7.disk_error = errno.ENOSPC if fault == "full disk" else 0
    s7.power_off()
    cluster.skip(hours=25 * (fault == "outdated"))
    point_at(c7, s1)

    for _ in range(2):
        c7.start()
        cluster.advance(SEARCH_S + 10)
        assert_only_production(s1, c1, c7)
        c7.kill()
        c7.disk_error = 0
    assert len(set_aside(c7)) == 1


@slow
def test_server_without_its_raft_directory_sets_its_records_aside_too(cluster):
    s1, c1, s7 = two_clusters(cluster, staging="s7")
    s7.put("agent/service/deregister/web")
    s7.stop()
    shutil.rmtree(s7.data_dir / "raft")
    del s7.settings["bootstrap_expect"]
    point_at(s7, s1)
    s7.start()

    cluster.wait_until(lambda: s1.voters() == ["s1", "s7"])
    assert_only_production(s1, c1, s7)
    assert set_aside(s7)


@slow
@pytest.mark.parametrize("names", ["s1", "s1 s2 s3"])
def test_servers_that_bootstrap_again_keep_their_records(cluster, names):
    *servers, c1 = cluster.start(f"{names} c1")
    register(c1, "db", 1)
    for server in servers:
        server.kill()
        shutil.rmtree(server.data_dir / "raft")
    for server in servers:
        server.start()

    cluster.wait_until(lambda: c1.http("PUT", "kv/color", 1).status == 200)
    cluster.advance(5)
    assert [(ports(one, "db"), set_aside(one)) for one in cluster.nodes] == [([1], [])] * (
        len(servers) + 1
    )


@slow
def test_records_are_served_but_withheld_while_the_new_cluster_has_no_id_yet(cluster):
    s7, c7 = cluster.start_unrelated("s7 c7", **STAY)
    register(c7, "db", 7)
    s1, s2, s3, c1 = cluster.add("s1 s2 s3 c1")
    s1.start()
    c1.start()
    move(cluster, [c7], [s7, c7], s1)
    cluster.advance(30)
    assert (ports(c7, "db"), ports(s1, "db"), ports(c1, "db")) == ([7], [], [])

    s2.start()
    s3.start()

    cluster.wait_until(lambda: all(one.dns("db.service") == NXDOMAIN for one in (s1, c1, c7)))


@slow
def test_wiped_server_that_starts_first_denies_no_record_of_its_own_cluster(cluster):
    s1, s2, s3, c1 = cluster.start("s1 s2 s3 c1")
    register(c1, "db", 1)
    for host in cluster.nodes:
        host.power_off()
    s3.wipe()
    c1.start()
    s3.start()
    for _ in cluster.during(30, every_s=3):
        assert s3.dns("db.service") != NXDOMAIN
    assert ports(c1, "db") == [1]

    s1.start()
    s2.start()

    cluster.wait_until(lambda: ports(s3, "db") == [1] and c1.get("agent/consistency")["Agrees"])
    assert set_aside(c1) == []


@slow
def test_client_keeps_its_records_through_a_recovery_and_its_reversal(cluster):
    s1, s2, s3, c1 = cluster.start("s1 s2 s3 c1")
    register(c1, "db", 1)
    for host in s1, s2:
        host.kill()
    cluster.wait_until(lambda: s3.http("PUT", "operator/raft/recover").status == 200)
    c1.restart()
    cluster.wait_until(lambda: c1.http("PUT", "kv/color", 1).status == 200)
    c1.stop()
    s3.stop()
    s1.start()
    s2.start()
    c1.start()

    cluster.wait_until(lambda: c1.http("PUT", "kv/color", 2).status == 200)
    assert cluster.wait_until(lambda: ports(c1, "db")) == [1]
    assert set_aside(c1) == []


@slow
@pytest.mark.parametrize("switch", ["restart", "reload"])
def test_import_after_a_restore_keeps_the_writes_since_the_snapshot(cluster, switch):
    s1, c1, c2 = cluster.start("s1 c1 c2", **STAY)
    for name in "same", "changed", "deleted":
        register(c1, name, 1)
    snapshot = s1.http("GET", "snapshot").body
    register(c1, "changed", 2)
    register(c1, "added", 2)
    c1.put("catalog/deregister", {"Node": "deleted"})
    c1.put("routing/routed", {"Targets": [{"Name": "added", "Weight": 1}]})
    s1.power_off()
    cluster.advance(30)
    journal = (c2.data_dir / "external.journal").read_bytes()

    [s2] = cluster.start_unrelated("s2")
    s2.put("snapshot", snapshot)
    register(s2, "other", 3)
    assert s2.put("catalog/import", journal) == {"Written": 7, "Deleted": 2}
    for client in c1, c2:
        point_at(client, s2)
        getattr(client, switch)()

    cluster.wait_until(lambda: s2.members() == ["c1", "c2", "s2"])
    cluster.advance(10)
    expected = {"same": [1], "changed": [2], "added": [2], "routed": [2], "other": [3]}
    for agent in s2, c1, c2:
        assert {name: ports(agent, name) for name in expected} == expected
        assert agent.dns("deleted.service") == NXDOMAIN


@pytest.mark.parametrize("limit", ["size", "records"])
def test_import_beyond_a_limit_changes_nothing(cluster, monkeypatch, limit):
    [s1] = cluster.start("s1")
    [s2] = cluster.start_unrelated("s2")
    for server in s1, s2:
        register(server, "old", 1)
    s1.put("catalog/deregister", {"Node": "old"})
    register(s1, "db", 1)
    replacing = (s1.data_dir / "external.journal").read_bytes()
    register(s1, "cache", 1)
    growing = (s1.data_dir / "external.journal").read_bytes()
    if limit == "size":
        s2.settings["limits"] = {"catalog_max_external_size": 1}
    else:
        monkeypatch.setattr(admission, "EXTERNAL", replace(admission.EXTERNAL, records_max=2))
    s2.restart()

    response = s2.http("PUT", "catalog/import", growing)
    assert (response.status, "all external records" in response.text) == (400, True)
    assert list(s2.get("catalog/services")) == ["consul", "old"]

    assert s2.put("catalog/import", replacing) == {"Written": 2, "Deleted": 2}


def test_import_rejects_anything_but_an_intact_journal_of_the_datacenter(cluster, monkeypatch):
    [s1] = cluster.start("s1")
    [t1] = cluster.start_unrelated("t1")
    for server in s1, t1:
        register(server, "db", 1)
    s1.register("web", 80)
    journal = (s1.data_dir / "external.journal").read_bytes()
    register(s1, "db", 2)

    for content, reason in [
        (b"", "invalid journal"),
        (s1.http("GET", "snapshot").body, "invalid journal"),
        ((s1.data_dir / "registrations.journal").read_bytes(), "invalid journal"),
        (journal[:30] + b"#" + journal[31:], "invalid journal"),
        ((t1.data_dir / "external.journal").read_bytes(), "'dc2', expected 'dc1'"),
    ]:
        response = s1.http("PUT", "catalog/import", content)
        assert (response.status, reason in response.text) == (400, True), response
    monkeypatch.setattr("svcmesh.catalog.external.set_aside.IMPORT_BYTES_MAX", 50)
    assert "too large" in s1.http("PUT", "catalog/import", journal).text
    assert ports(s1, "db") == [2]


@pytest.mark.slow
@pytest.mark.parametrize("joins_from_client", [True, False])
def test_refused_joins_do_not_keep_the_lost_servers_of_a_lone_client_alive(
    cluster, joins_from_client
):
    (restored,) = cluster.start_unrelated("s9")
    *servers, client = cluster.start("s1 s2 s3 c1")
    for server in servers:
        server.power_off()
    source, target = (client, restored) if joins_from_client else (restored, client)
    for _ in cluster.during(90, every_s=3):
        source.http("PUT", f"agent/join/{target.ip}")
    assert client.members() == ["c1", "s9"]
