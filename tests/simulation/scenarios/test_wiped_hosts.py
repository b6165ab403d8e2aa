"""catalog-guarantees.md#unrelated-clusters: a wiped first server returns, and captures no agent."""

import pytest

from svcmesh.agent.membership import readmission
from svcmesh.agent.membership.joining import UNANSWERED_S
from svcmesh.cluster.common.joining import SEARCH_S
from tests.simulation.node import FAILED

pytestmark = pytest.mark.slow

STAY = {"leave_on_terminate": False}
MESH = {"connect": {"enabled": True}}
ALL = ["c1", "s1", "s2", "s3"]
EXTERNAL = {"Node": "db", "Address": "192.0.2.1", "Service": {"Service": "db", "Port": 1}}


def grown_cluster(cluster, *, secure=False):
    """Start a cluster whose first server has no join addresses, and bootstraps by itself."""
    [s1] = cluster.start("s1", secure=secure, retry_join=[], **MESH)
    s2, s3, c1 = others = cluster.add("s2 s3 c1", **STAY, **MESH)
    for server in s2, s3:
        del server.settings["bootstrap_expect"]
    cluster.launch(others)
    s2.register("web", 80, Check=None)
    s2.put("kv/color", "blue")
    cluster.advance(3)
    return s1, s2, s3, c1


def wipe(cluster, host, *, down_s):
    host.kill()
    host.wipe()
    cluster.advance(down_s)


def assert_reunited(cluster, *, within_s=90):
    def is_whole(agent):
        return agent.http("GET", "kv/color").status == 200 and agent.members() == ALL

    cluster.wait_until(lambda: all(map(is_whole, cluster.nodes)), within_s=within_s)
    cluster.wait_until(lambda: cluster["s1"].voters() == ["s1", "s2", "s3"])
    cluster.wait_until(lambda: all(one.dns("web.service").values == [80] for one in cluster.nodes))


@pytest.mark.parametrize("down_s", [0, 120])
@pytest.mark.parametrize("secure", [False, True])
def test_wiped_first_server_is_taken_back(cluster, secure, down_s):
    s1, *_ = grown_cluster(cluster, secure=secure)
    wipe(cluster, s1, down_s=down_s)
    s1.start()

    assert_reunited(cluster)
    cluster.wait_until(lambda: not any(one.doctor() for one in cluster.nodes))


def start_apart(cluster, s1):
    """Start the wiped server where no other agent reaches it, and wait until it is the leader."""
    wipe(cluster, s1, down_s=30)
    cluster.isolate(s1)
    s1.start()
    cluster.wait_until(lambda: s1.http("GET", "status/leader").json)
    cluster.advance(3)


def test_records_from_bootstrapping_are_set_aside(cluster):
    s1, s2, *_ = grown_cluster(cluster)
    s1.settings |= {
        "acl": {"enabled": True, "tokens": {"initial_management": "secret"}},
        "autopilot": {"max_trailing_logs": 300},
        "config_entries": {"bootstrap": [{"Kind": "service-defaults", "Name": "web"}]},
    }
    start_apart(cluster, s1)
    assert s1.get("config/service-defaults")
    assert s1.get("connect/ca/roots") != s2.get("connect/ca/roots")
    cluster.heal()

    assert_reunited(cluster)
    assert s1.get("connect/ca/roots") == s2.get("connect/ca/roots")
    assert len([*s1.data_dir.glob("raft/replaced-*")]) == 1


INTENTION = {"SourceName": "a", "DestinationName": "b", "Action": "allow"}
USES = {
    "key": lambda s1: s1.put("kv/new", 1),
    "session": lambda s1: s1.put("session/create"),
    "token": lambda s1: s1.put("acl/bootstrap"),
    "intention": lambda s1: s1.post("connect/intentions", INTENTION),
    "entry": lambda s1: s1.put("config", {"Kind": "service-defaults", "Name": "web"}),
    "autopilot": lambda s1: s1.put("operator/autopilot/configuration", {"MaxTrailingLogs": 9}),
    "external": lambda s1: s1.put("catalog/register", EXTERNAL),
    "policy": lambda s1: s1.put("routing/web", {"Targets": [{"Name": "db", "Weight": 1}]}),
    "client": None,
}


@pytest.mark.parametrize("use", USES)
def test_wiped_server_that_is_in_use_stays_outside_and_doctor_names_it(cluster, use):
    s1, *others = grown_cluster(cluster)
    if use == "token":
        s1.settings["acl"] = {"enabled": True}
    start_apart(cluster, s1)
    if use == "client":
        cluster.add("c2", retry_join=[s1.ip])[0].start()
        cluster.wait_until(lambda: "c2" in s1.members())
    else:
        USES[use](s1)
    cluster.heal()
    cluster.wait_until(lambda: "node ID" in str(s1.get("agent/doctor")["Problems"]))
    cluster.advance(5)

    assert "s2" not in s1.members()
    assert others[0].members() == ["c1", "s2", "s3"]
    assert "lists this host with an earlier node ID" in str(s1.get("agent/doctor")["Problems"])
    reports = [one.get("agent/doctor")["Problems"] for one in others]
    assert f"s1 at {s1.ip}:8301 has a new node ID" in str(reports)


def test_warnings_last_until_the_host_is_force_left(cluster):
    s1, c1 = cluster.start("s1 c1", **STAY)
    wipe(cluster, c1, down_s=30)
    c1.settings["retry_join"] = []
    cluster.isolate(c1)
    c1.start()
    c1.put("catalog/register", EXTERNAL)
    cluster.heal()

    cluster.advance(2 * readmission.REPORT_S)
    assert all("node ID" in str(one.get("agent/doctor")["Problems"]) for one in (s1, c1))
    s1.put("agent/force-leave/c1")
    cluster.advance(readmission.REPORT_S + 1)
    assert not any("node ID" in str(one.get("agent/doctor")["Problems"]) for one in (s1, c1))


def test_host_that_has_returned_after_two_wipes_is_not_reported_as_outside(cluster):
    s1, c1 = cluster.start("s1 c1", **STAY)
    # The host is invited back the first time, and joins by itself the second time.
    for addresses in [], [s1.ip]:
        wipe(cluster, c1, down_s=30)
        c1.settings["retry_join"] = addresses
        c1.start()
        cluster.wait_until(lambda: s1.members() == c1.members() == ["c1", "s1"])
    c1.power_off()
    cluster.wait_until(lambda: s1.members(FAILED))
    cluster.advance(10)

    assert "node ID" not in str(s1.get("agent/doctor")["Problems"])


def test_instances_of_a_wiped_host_that_answers_probes_leave_dns_at_once(cluster):
    s1, c1 = cluster.start("s1 c1", **STAY)
    c1.register("web", 80)
    cluster.wait_until(lambda: s1.dns("web.service").values)
    wipe(cluster, c1, down_s=0)
    c1.settings["retry_join"] = []
    c1.start()

    cluster.wait_until(lambda: not s1.dns("web.service").values, within_s=3)
    assert c1.members() == ["c1", "s1"]


def test_restarted_client_stays_away_from_a_wiped_server_that_is_in_use(cluster):
    s1, _, _, c1 = grown_cluster(cluster)
    start_apart(cluster, s1)
    s1.put("kv/new", 1)
    cluster.heal()
    c1.settings["leave_on_terminate"] = True

    for _ in range(8):
        c1.restart()
        cluster.wait_until(lambda: c1.dns("web.service").values == [80], within_s=3)
        assert c1.members() == ["c1", "s2", "s3"]


@pytest.mark.parametrize("late_s", [SEARCH_S - 5, 90])
@pytest.mark.parametrize("has_join_addresses", [False, True])
def test_power_cycle_in_which_the_wiped_server_returns_first(cluster, has_join_addresses, late_s):
    s1, s2, s3, c1 = grown_cluster(cluster)
    s2.put("catalog/register", EXTERNAL)
    cluster.advance(2)
    for host in cluster.nodes:
        host.power_off()
    s1.wipe()
    if has_join_addresses:
        s1.settings["retry_join"] = c1.settings["retry_join"]
    s1.start()
    cluster.advance(20)
    c1.start()
    for _ in cluster.during(SEARCH_S - 5, every_s=5):
        assert c1.dns("db.service").code != "NXDOMAIN"
        assert c1.http("GET", "status/leader").json in ("", None)
    cluster.advance(late_s - (SEARCH_S - 5))
    s2.start()
    s3.start()

    assert_reunited(cluster, within_s=150)
    cluster.wait_until(lambda: all(one.dns("db.service").values == [1] for one in cluster.nodes))


@pytest.mark.parametrize("setting", ["retry_join", "start_join"])
def test_moved_client_joins_another_cluster_after_looking_for_its_own(cluster, setting):
    s1, c1 = cluster.start("s1 c1", **STAY)
    [s7] = cluster.start_unrelated("s7")
    s1.power_off()
    c1.stop()
    c1.settings |= {"retry_join": [], setting: [s7.ip], "retry_interval": "1s", "retry_max": 2}
    c1.start()

    cluster.advance(SEARCH_S - 1)
    assert s7.members() == ["s7"]
    cluster.wait_until(lambda: c1.members() == ["c1", "s7"], within_s=4)


def test_join_command_in_another_cluster_waits_until_the_client_has_looked_for_its_own(cluster):
    s1, c1 = cluster.start("s1 c1", **STAY)
    _, c7 = cluster.start_unrelated("s7 c7")
    s1.power_off()
    cluster.wait_until(lambda: c1.members(FAILED))

    c7.put(f"agent/join/{c1.ip}")

    assert c1.members() == ["c1", "c7", "s7"]


def test_wiped_host_is_not_taken_back_while_its_new_cluster_is_down(cluster):
    s1, c1 = cluster.start("s1 c1", **STAY)
    [s7] = cluster.start_unrelated("s7")
    s7.power_off()
    wipe(cluster, c1, down_s=20)
    c1.settings["retry_join"] = [s7.ip]
    c1.start()

    cluster.advance(3 * UNANSWERED_S)
    assert c1.members() == ["c1"]
    assert s7.ip in str(c1.get("agent/doctor"))
    assert "has a new node ID" in str(s1.get("agent/doctor")["Problems"])
    s7.start()
    cluster.wait_until(lambda: c1.members() == ["c1", "s7"])


@pytest.mark.parametrize("setting", ["retry_join", "start_join"])
def test_wiped_host_is_not_taken_back_while_it_waits_to_form_a_new_cluster(cluster, setting):
    s1, c1 = cluster.start("s1 c1", **STAY)
    wipe(cluster, c1, down_s=20)
    c1.settings |= {"server": True, "bootstrap_expect": 3, "retry_join": []}
    c1.settings[setting] = [c1.ip, "10.1.0.8", "10.1.0.9"]
    c1.start()

    cluster.advance(3 * UNANSWERED_S)
    assert (s1.members(), c1.members()) == (["s1"], ["c1"])


def test_wiped_host_rejoins_once_a_reload_removes_its_unreachable_join_address(cluster):
    _, c1 = cluster.start("s1 c1", **STAY)
    wipe(cluster, c1, down_s=20)
    c1.settings["retry_join"] = ["10.1.9.9"]
    c1.start()
    cluster.advance(UNANSWERED_S)
    assert c1.members() == ["c1"]

    c1.settings["retry_join"] = []
    c1.reload()

    cluster.wait_until(lambda: c1.members() == ["c1", "s1"], within_s=90)


def test_client_without_join_addresses_takes_back_its_only_server(cluster):
    s1, c1 = cluster.start("s1 c1", **STAY)
    c1.put("catalog/register", EXTERNAL)
    c1.settings["retry_join"] = []
    c1.restart()
    cluster.advance(3)
    wipe(cluster, s1, down_s=0)
    cluster.wait_until(lambda: c1.members(FAILED))
    s1.start()

    cluster.wait_until(lambda: c1.http("PUT", "kv/color", 1).status == 200, within_s=90)
    cluster.wait_until(lambda: s1.dns("db.service").values == [1])


@pytest.mark.parametrize("keeps_id", [True, False])
def test_running_agents_do_not_use_the_cluster_that_a_wiped_server_founds(cluster, keeps_id):
    s1, s2, _, c1 = grown_cluster(cluster)
    c1.put("kv/color", "green")
    if keeps_id:
        s1.settings["node_id"] = s1.get("agent/self")["Config"]["NodeID"]
    s1.stop()
    s1.wipe()
    s1.start(wait=False)

    reads, writes = [], {}
    for _ in cluster.during(4, every_s=0.1):
        for agent in s2, c1:
            key = f"after/{len(writes)}"
            writes[key] = agent.begin("PUT", f"kv/{key}", 1)
            reads.append(agent.begin("GET", "kv/color"))

    assert {request.wait().status for request in (*reads, *writes.values())} == {200}
    assert s2.get("kv/after/?keys") == sorted(writes)


@pytest.mark.parametrize("leaves", [True, False])
@pytest.mark.parametrize(("silent", "search_s"), [([], 0), (["10.1.9.9"], SEARCH_S)])
def test_restarted_client_searches_only_while_an_address_is_silent(
    cluster, leaves, silent, search_s
):
    s1, c1 = cluster.start("s1 c1", retry_interval="2s")
    c1.leave() if leaves else c1.kill()
    wipe(cluster, s1, down_s=0)
    s1.start()
    cluster.wait_until(cluster.leader)
    s1.register("db", 1)
    cluster.advance(1)
    c1.settings["retry_join"] += silent
    c1.start()
    started_at = cluster.now

    cluster.wait_until(lambda: "s1" in c1.members() and c1.dns("db.service").values, within_s=30)
    assert search_s - 1 < cluster.now - started_at < 2 * search_s + 1


@pytest.mark.parametrize("keeps_id", [False, True])
@pytest.mark.parametrize("down_s", [0, 20])
def test_running_client_follows_its_only_server_into_a_new_cluster(cluster, keeps_id, down_s):
    s1, c1 = cluster.start("s1 c1", retry_interval="2s")
    if keeps_id:
        s1.settings["node_id"] = s1.get("agent/self")["Config"]["NodeID"]
    wipe(cluster, s1, down_s=down_s)
    s1.clock_offset_s = -5  # Its first incarnation comes from the clock, and may be too low.
    s1.start()
    s1.register("db", 1)

    cluster.wait_until(lambda: c1.dns("db.service").values, within_s=6)
    assert c1.put("kv/color", 1)


def test_client_follows_its_only_server_at_the_next_join_after_a_refused_reconnect(cluster):
    s1, c1 = cluster.start("s1 c1", retry_interval="10s")
    s1.settings["node_id"] = s1.get("agent/self")["Config"]["NodeID"]
    wipe(cluster, s1, down_s=22)
    c1.pause()
    s1.start()
    cluster.advance(1)
    c1.resume()

    cluster.wait_until(lambda: "s1" in c1.members(), within_s=12)
    assert any("refused to merge" in line for line in cluster.log.lines)


def test_client_whose_only_join_address_was_wiped_waits_for_the_servers_that_it_remembers(cluster):
    s1, s2, s3, c1 = grown_cluster(cluster)
    for host in s2, s3, c1:
        host.power_off()
    wipe(cluster, s1, down_s=0)
    s1.start()
    cluster.advance(3)
    c1.settings["retry_join"] = [s1.ip]
    c1.start()

    cluster.advance(SEARCH_S - 1)
    assert c1.members() == ["c1"]
