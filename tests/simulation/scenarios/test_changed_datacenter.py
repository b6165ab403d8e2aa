"""A host that restarts with a different `datacenter`, without leaving its former one."""

import pytest

pytestmark = pytest.mark.slow


def restart_unnoticed(node, peers, **settings):
    """Restart `node` with new settings, so that none of its `peers` suspects it meanwhile."""
    for peer in peers:
        peer.pause()
    node.kill()
    node.settings |= settings
    node.start()
    for peer in peers:
        peer.resume()


def test_moved_client_fails_in_its_former_datacenter_and_can_move_back(cluster):
    s1, c1, c2, t1 = cluster.start("s1 c1 c2 t1")
    c1.register("db", 5432, Check=None)
    cluster.advance(5)
    restart_unnoticed(c1, [s1, c2], datacenter="dc2", retry_join=[t1.ip])
    cluster.wait_until(lambda: c2.dns("db.service").code == "NXDOMAIN", within_s=20)
    cluster.wait_until(lambda: t1.dns("db.service").values == [5432])
    assert (s1.members(), t1.members()) == (["c2", "s1"], ["c1", "t1"])

    restart_unnoticed(c1, [t1], datacenter="dc1", retry_join=[s1.ip])
    cluster.wait_until(lambda: c2.dns("db.service").values == [5432], within_s=20)
    cluster.wait_until(lambda: t1.members() == ["t1"])


@pytest.mark.parametrize("name", ["c1", "s3"])
def test_host_rejoins_at_once_when_a_mistyped_datacenter_is_corrected(cluster, name):
    s1, *_ = nodes = cluster.start("s1 s2 s3 c1")
    peers = [node for node in nodes if node.name != name]
    restart_unnoticed(cluster[name], peers, datacenter="dc9")
    cluster.wait_until(lambda: name not in s1.members(), within_s=20)
    restart_unnoticed(cluster[name], peers, datacenter="dc1")
    cluster.advance(3)
    for _ in cluster.during(15):
        assert [len(node.members()) for node in nodes] == [4] * 4


@pytest.mark.parametrize("name", ["c1", "s3"])
def test_host_without_join_addresses_returns_when_its_datacenter_is_corrected(cluster, name):
    nodes = cluster.start("s1 s2 s3 c1", leave_on_terminate=False)
    s1, moved = nodes[0], cluster[name]
    moved.register("db", 5432, Check=None)
    moved.settings |= {"datacenter": "dc9", "retry_join": []}
    moved.restart()
    cluster.advance(60)
    assert (moved.members(), s1.dns("db.service").code) == ([name], "NXDOMAIN")

    moved.settings["datacenter"] = "dc1"
    moved.restart()
    cluster.wait_until(lambda: s1.dns("db.service").values == [5432], within_s=10)
    assert [len(node.members()) for node in nodes] == [4] * 4
