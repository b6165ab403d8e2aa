"""backup-recovery.md and recovery.md: the service mesh after a restore or a recovery."""

import pytest

pytestmark = pytest.mark.slow

MESH = {"connect": {"enabled": True}}


def roots(agent):
    response = agent.http("GET", "agent/connect/ca/roots")
    return {root["ID"] for root in response.json["Roots"]} if response.status == 200 else set()


def rotate(cluster, server, client, *, distrusts_old):
    before = roots(server)
    cluster.advance(2)
    config = {} if distrusts_old else {"PrivateKeyType": "ec", "PrivateKeyBits": 384}
    server.put("connect/ca/configuration", {"DistrustOld": distrusts_old, "Config": config})
    cluster.wait_until(lambda: roots(client) == roots(server) != before)


def recover(cluster, server, client, snapshot):
    """Replace the only server with a new one from `snapshot`, and connect the client."""
    server.power_off()
    (new,) = cluster.start_unrelated("s2", **MESH)
    new.put("snapshot", snapshot)
    cluster.wait_until(lambda: client.http("PUT", f"agent/join/{new.ip}").status == 200)
    client.put("agent/force-leave/s1")
    return new


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("was_active", [False, True])
def test_distrusted_root_stays_distrusted(cluster, is_lost, was_active):
    server, client = cluster.start("s1 c1", **MESH)
    distrusted = roots(client)
    if not was_active:
        rotate(cluster, server, client, distrusts_old=False)
    snapshot = server.http("GET", "snapshot").body
    rotate(cluster, server, client, distrusts_old=True)
    if is_lost:
        server = recover(cluster, server, client, snapshot)
    else:
        server.put("snapshot", snapshot)
    for _ in cluster.during(60):
        assert roots(client).isdisjoint(distrusted)
    assert roots(server) == roots(client)
    assert client.http("GET", "agent/connect/ca/leaf/web").status == 200


def test_recovery_keeps_a_root_that_was_only_succeeded(cluster):
    server, client = cluster.start("s1 c1", **MESH)
    saved, snapshot = roots(client), server.http("GET", "snapshot").body
    rotate(cluster, server, client, distrusts_old=False)
    server = recover(cluster, server, client, snapshot)
    cluster.wait_until(lambda: roots(client) == saved)
    assert roots(server) == saved


def test_host_without_its_agent_token_follows_intentions_while_it_has_a_service_token(cluster):
    server, client = cluster.start("s1 c1", secure=True)
    web = server.put("acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
    server.put("acl/token/00000000-0000-0000-0000-000000000002", {})
    assert client.http("GET", "agent/connect/ca/leaf/web", token=web["SecretID"]).status == 200
    server.delete(f"acl/token/{_agent_token(server)}")

    def is_allowed():
        domain = client.get("agent/connect/ca/roots")["TrustDomain"]
        uri = f"spiffe://{domain}/ns/default/dc/dc1/svc/api"
        body = {"Target": "web", "ClientCertURI": uri, "ClientCertSerial": "01"}
        return client.post("agent/connect/authorize", body)["Authorized"]

    for action in "allow", "deny", "allow":
        server.put("connect/intentions/exact?source=api&destination=web", {"Action": action})
        cluster.wait_until(lambda action=action: is_allowed() == (action == "allow"), within_s=5)
    assert "cannot fetch intentions" not in str(client.doctor())
    server.delete(f"acl/token/{web['AccessorID']}")
    cluster.wait_until(lambda: "cannot fetch intentions" in str(client.doctor()), within_s=90)
    # The tokens that the host tried instead must not be listed as needing node:write.
    assert server.get("acl/denied")["Tokens"] == []


def _agent_token(server):
    tokens = server.get("acl/tokens")
    return next(one["AccessorID"] for one in tokens if "'c1'" in str(one.get("NodeIdentities")))
