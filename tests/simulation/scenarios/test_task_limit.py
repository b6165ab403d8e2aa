"""An agent that cannot start a thread for a while keeps working, and loses no periodic work."""

import pytest

from svcmesh.store.log import snapshots


def wait_at_task_limit(cluster, seconds, *nodes):
    for node in nodes:
        node.process.is_at_task_limit = True
    cluster.advance(seconds)
    for node in nodes:
        node.process.is_at_task_limit = False


def test_check_with_a_host_name_follows_its_service(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.register("web", 80, Check={"TCP": "c1.test:8301", "Interval": "1s"})
    cluster.advance(10)
    s1.process.is_at_task_limit = True
    for _ in cluster.during(20):
        assert s1.dns("web.service") == ("NOERROR", [80])
    c1.kill()
    cluster.wait_until(lambda: s1.dns("web.service")[1] == [], within_s=3)


def test_edit_during_the_limit_is_reloaded_afterward(cluster):
    (s1,) = cluster.start("s1", auto_reload_config=True)
    s1.process.is_at_task_limit = True
    s1.settings["service"] = {"name": "added", "port": 80}
    s1.reload()
    cluster.advance(5)
    assert "cannot start a thread" in s1.http("PUT", "agent/reload").text
    s1.process.is_at_task_limit = False
    cluster.wait_until(lambda: s1.dns("added.service") == ("NOERROR", [80]))


def test_join_of_a_name_is_retried(cluster):
    (c1,) = cluster.add("c1", retry_join=["s1.test"], retry_interval="1s")
    c1.start()
    cluster.advance(10)
    wait_at_task_limit(cluster, 10, c1)
    (s1,) = cluster.add("s1", retry_join=[])
    s1.start()
    cluster.wait_until(lambda: s1.members() == ["c1", "s1"])


@pytest.mark.slow
def test_secure_cluster_accepts_writes_and_recovers(cluster, monkeypatch):
    monkeypatch.setattr(snapshots, "LOG_BYTES_MAX", 20_000)
    nodes = s1, c1 = cluster.start("s1 c1", secure=True)
    cluster.advance(60)
    for node in nodes:
        node.process.is_at_task_limit = True
    c1.put("kv/large", "x" * 30_000)
    c1.put("acl/token", {})
    snapshot = (s1.data_dir / "raft/snapshot").read_bytes()
    wait_at_task_limit(cluster, 30, *nodes)

    (s1.data_dir / "server.pem").unlink()
    cluster.wait_until((s1.data_dir / "server.pem").exists)
    cluster.advance(snapshots.RETRY_S)
    c1.put("kv/small", "x")
    cluster.wait_until(lambda: (s1.data_dir / "raft/snapshot").read_bytes() != snapshot)
    cluster.wait_until(lambda: s1.doctor() == [], within_s=120)


def test_agent_stops_and_keeps_its_data(cluster, capsys):
    (s1,) = cluster.start("s1")
    s1.put("kv/key", "saved")
    s1.put("catalog/register", {"Node": "rds", "Address": "192.0.2.1"})
    s1.process.is_at_task_limit = True
    s1.stop()
    assert "Error starting agent" not in capsys.readouterr().err
    s1.start()
    cluster.leader()
    assert s1.get("kv/?keys") == ["key"]
    assert s1.get("catalog/node/rds")["Node"]["Address"] == "192.0.2.1"
