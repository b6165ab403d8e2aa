"""docs/operate/acl.md: a restarted server that has a leader, but has not caught up with it."""

from base64 import b64encode
from unittest.mock import patch

import pytest

from svcmesh.store.log.snapshots import SnapshotMaker
from tests.simulation.cluster import RPC
from tests.simulation.kernel.network import Connections

pytestmark = pytest.mark.slow

MANAGEMENT = {"Policies": [{"Name": "global-management"}]}
KEYRING, NEW_KEY = "operator/keyring", b64encode(bytes(32)).decode()


def test_revoked_token_gets_no_gossip_key_before_the_first_heartbeat(cluster):
    s1, _, s3 = cluster.start("s1 s2 s3", secure=True)
    revoked = s1.put("acl/token", MANAGEMENT)
    # Tokens in the Raft snapshot work from the server's first moment.
    with patch.object(SnapshotMaker, "is_due", True):
        s1.put("kv/a", 1)
        cluster.advance(1)
    s3.kill()
    s1.delete(f"acl/token/{revoked['AccessorID']}")
    cluster.isolate(s3, traffic=RPC)
    s3.start()

    secret = revoked["SecretID"]
    requests = [
        s3.begin("GET", f"{KEYRING}?partial", token=secret),
        s3.begin("POST", KEYRING, {"Key": NEW_KEY}, token=secret),
        s3.begin("GET", f"{KEYRING}?partial"),
    ]
    s3.register("web", 80)  # Local services do not wait.
    cluster.advance(0.5)
    assert not any(request.is_done() for request in requests)
    cluster.heal()

    assert [request.wait().status for request in requests] == [403, 403, 200]
    assert NEW_KEY not in s1.http("GET", KEYRING).text


def test_other_datacenter_uses_a_lagging_server_only_if_no_other_responds(cluster):
    *servers, t1 = cluster.start("s1 s2 s3 t1", secure=True)
    widened = servers[0].put("acl/token", {"Policies": []})
    servers[0].put("kv/a", 1)
    cluster.advance(3)
    nearest = cluster[t1.http("GET", "kv/a?stale&dc=dc1").headers["x-svcmesh-server"]]
    leader, _ = others = [one for one in servers if one is not nearest]
    cluster.elect(leader)
    leader.register("db", 80)
    nearest.kill()
    for number in range(4):  # The change of the token does not fit into the first batch.
        leader.put(f"kv/large{number}", bytes(400_000))
    leader.put(f"acl/token/{widened['AccessorID']}", MANAGEMENT)
    for other in others:
        cluster.drop(nearest, other, Connections(RPC))
    nearest.start()

    lookup = "health/service/db?dc=dc1"
    for _ in cluster.during(10):
        assert t1.get("kv/a?dc=dc1")
        assert t1.http("GET", lookup, token=widened["SecretID"]).json
        assert t1.put("kv/b?dc=dc1", 1)
    assert nearest.http("GET", "kv/a").status == 500

    cluster.isolate(t1, among=others)
    cluster.wait_until(lambda: t1.http("GET", lookup).json, within_s=15)
