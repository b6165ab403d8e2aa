"""acl.md: an agent that restarts without a leader, after its tokens have changed."""

import pytest

from svcmesh.store.log.snapshots import SnapshotMaker

pytestmark = pytest.mark.slow


def create(server, *services, **fields):
    return server.put("acl/token", identities(*services) | fields)


def identities(*services):
    return {"ServiceIdentities": [{"ServiceName": name} for name in services]}


def register(agent, service, token):
    body = {"Name": service}
    return agent.http("PUT", "agent/service/register", body, token=token["SecretID"]).status


@pytest.mark.parametrize("name", ["s3", "c1"])
def test_returning_agent_keeps_only_the_permissions_that_remain(cluster, name):
    s1, s2, s3, _, _ = cluster.start("s1 s2 s3 c1 c2", secure=True)
    kept, changed, deleted = (create(s1, "web", "db") for _ in range(3))
    weak = create(s1, "web", SecretID="00000000-0000-0000-0000-00000000abcd")
    cluster.advance(5)
    (agent := cluster[name]).kill()
    s1.put(f"acl/token/{changed['AccessorID']}", identities("web", "api"))
    s1.delete(f"acl/token/{deleted['AccessorID']}")
    cluster.advance(2)
    for server in s1, s2, s3:
        server.kill()
    agent.start()
    assert register(agent, "web", deleted) == 500
    assert [register(agent, one, changed) for one in ("web", "db", "api")] == [200, 403, 403]
    assert register(agent, "db", kept) == 200
    # Only servers have this token, so a client's lack of it revokes nothing.
    assert register(agent, "web", weak) == (200 if agent.is_server else 500)
    assert agent.dns("web.service").code == "NOERROR"

    for server in s1, s2:
        server.start()
    cluster.wait_until(lambda: register(agent, "api", changed) == 200)
    assert register(agent, "web", deleted) == 403


def test_lone_server_refuses_only_the_keyring_until_it_reaches_a_peer(cluster):
    s1, *others, c1 = cluster.start("s1 s2 s3 c1", secure=True)
    token = create(s1, "web")
    cluster.advance(5)
    for agent in s1, *others, c1:
        agent.kill()
    s1.start()
    assert register(s1, "web", token) == 200
    refused = s1.http("GET", "operator/keyring?local-only=true")
    assert (refused.status, "start another agent" in refused.text) == (500, True)
    c1.start()
    cluster.wait_until(lambda: s1.http("GET", "operator/keyring?local-only=true").status == 200)


def test_server_with_a_restore_in_its_log_learns_of_a_later_revocation(cluster):
    s1, s2, s3, _ = cluster.start("s1 s2 s3 c1", secure=True)
    kept, deleted = create(s1, "web"), create(s1, "web")
    s1.put("snapshot", s1.http("GET", "snapshot").body)
    cluster.advance(5)
    s3.kill()
    s1.delete(f"acl/token/{deleted['AccessorID']}")
    cluster.advance(3)
    s1.kill()
    s2.kill()
    s3.start()
    assert [register(s3, "web", one) for one in (deleted, kept, deleted)] == [500, 200, 500]


def test_dns_for_another_datacenter_does_not_wait_for_a_peer(cluster, monkeypatch):
    *servers, t1 = cluster.start("s1 s2 s3 t1", secure=True)
    s1 = servers[0]
    t1.register("web", 80)
    s1.settings["acl"]["tokens"]["dns"] = create(s1, "dns")["SecretID"]
    with monkeypatch.context() as patch:
        patch.setattr(SnapshotMaker, "is_due", True)
        s1.put("kv/key", 1)
        cluster.advance(1)
    for server in servers:
        server.kill()
    s1.start()
    started_at = cluster.now
    assert s1.dns("web.service.dc2") == ("NOERROR", [80])
    assert cluster.now - started_at < 1


def test_lone_server_does_not_wait_for_a_peer_and_then_for_a_leader(cluster):
    s1, s2, s3 = cluster.start("s1 s2 s3", secure=True)
    token = create(s1, "web")
    cluster.advance(8)
    for server in s1, s2, s3:
        server.power_off()
    s3.start()
    started_at = cluster.now
    assert register(s3, "web", token) == 200
    assert cluster.now - started_at < 4
