"""docs/operate/backup-recovery.md: "Restore a file backup"."""

import shutil

import pytest

EXTERNAL = {"Node": "rds", "Address": "192.0.2.1", "Service": {"Service": "db", "Port": 5432}}


@pytest.mark.slow
@pytest.mark.parametrize("is_from_1_3", [False, True])
@pytest.mark.parametrize("names", ["s1", "s1 c1"])
def test_backup_of_a_running_agent_restores_over_a_stopped_one(cluster, names, is_from_1_3):
    *others, agent = cluster.start(names)
    agent.register("web", 80, Check=None)
    agent.put("catalog/register", EXTERNAL)
    agent.put("kv/config", "good")
    backup = shutil.copytree(agent.data_dir, agent.data_dir.with_suffix(".backup"))
    if is_from_1_3:
        (backup / "clean-stop").unlink()
        agent.restart()
        cluster.leader()
    agent.register("mistake", 81, Check=None)
    agent.put("catalog/register", {"Node": "mistake", "Address": "192.0.2.2"})
    agent.put("kv/mistake", "bad")
    agent.stop()

    shutil.copytree(backup, agent.data_dir, dirs_exist_ok=True)
    agent.start()
    cluster.advance(10)
    assert agent.dns("web.service") == ("NOERROR", [80])
    assert agent.dns("db.service") == ("NOERROR", [5432])
    assert agent.dns("mistake.service")[0] == "NXDOMAIN"
    assert agent.get("kv/?keys") == (["config", "mistake"] if others else ["config"])
    assert agent.doctor() == []


@pytest.mark.parametrize("lost_file", ["lock", "epoch", "clean-stop"])
def test_log_that_lost_its_end_after_a_clean_stop_prevents_every_start(cluster, lost_file):
    (s1,) = cluster.start("s1")
    older = (s1.data_dir / "raft/log").read_bytes()
    s1.put("kv/config", "acknowledged")
    s1.stop()
    (s1.data_dir / "raft/log").write_bytes(older)
    (s1.data_dir / lost_file).unlink()
    for _ in range(3):
        s1.start()
        assert s1.is_stopped
