"""acl.md: a leader dies before its followers learn whether a change to a token is committed."""

import pytest

from svcmesh.store.forwarding.tokens import UNDECIDED
from tests.simulation.kernel.network import SYNC_S

pytestmark = pytest.mark.slow

MANAGEMENT = {"Policies": [{"Name": "global-management"}]}
NO_POLICIES = {"Policies": []}


def change_and_die(cluster, token, method, body=None):
    """Kill the leader, s1, while the followers are writing a change to `token` to their disks."""
    leader, *followers = cluster.servers("dc1")
    for follower in followers:
        follower.sync_s = 0.1
    leader.begin(method, f"acl/token/{token['AccessorID']}", body)
    cluster.advance(0.05)
    leader.kill()
    for follower in followers:
        follower.sync_s = SYNC_S
    cluster.advance(0.05)  # No election ends that soon.


@pytest.mark.parametrize(
    ("method", "body", "is_allowed"),
    [
        pytest.param("DELETE", None, False, id="deleted"),
        pytest.param("PUT", NO_POLICIES, False, id="narrowed"),
        pytest.param("PUT", MANAGEMENT | {"Description": "new"}, True, id="described"),
    ],
)
def test_winner_of_the_election_applies_only_the_writes_that_remain_allowed(
    cluster, method, body, is_allowed
):
    s1, *others = cluster.start("s1 s2 s3 c1", secure=True)
    changed, kept = (s1.put("acl/token", MANAGEMENT) for _ in range(2))
    cluster.advance(3)
    change_and_die(cluster, changed, method, body)

    def write(token):
        requests = ("kv/key", b"value"), ("session/create", {}), ("acl/token", MANAGEMENT)
        return [
            agent.begin("PUT", path, content, token=token["SecretID"])
            for agent in others
            for path, content in requests
        ]

    with_changed, with_kept = write(changed), write(kept)
    assert {one.wait().status == 200 for one in with_changed} == {is_allowed}
    assert {one.wait().status for one in with_kept} == {200}


def test_new_leader_authorizes_a_forwarded_write_only_after_its_first_commit(cluster):
    s1, s2, s3, c1 = cluster.start("s1 s2 s3 c1", secure=True)
    deleted = s1.put("acl/token", MANAGEMENT)
    cluster.advance(3)
    change_and_die(cluster, deleted, "DELETE")
    s2.sync_s = s3.sync_s = 0.1  # The first commit then takes longer than the client's retries.
    write = c1.begin("PUT", "kv/key", b"value", token=deleted["SecretID"])
    assert write.wait().status == 403


def test_without_a_quorum_only_the_changed_token_is_refused_and_lookups_go_on(cluster):
    s1, s2, s3 = cluster.start("s1 s2 s3", secure=True)
    deleted, kept = (s1.put("acl/token", MANAGEMENT) for _ in range(2))
    cluster.advance(3)
    change_and_die(cluster, deleted, "DELETE")
    s3.kill()
    cluster.advance(10)

    def register(token):
        return s2.http("PUT", "agent/service/register", {"Name": "web"}, token=token["SecretID"])

    refused = register(deleted)
    assert refused.status == 500
    assert UNDECIDED in refused.text
    assert register(kept).status == 200
    for path in "health/service/web", "agent/members":
        assert s2.http("GET", path, token=deleted["SecretID"]).status == 200

    s3.start()
    cluster.wait_until(lambda: register(deleted).status == 403)


def test_without_a_quorum_an_edited_policy_allows_what_both_versions_allow(cluster):
    s1, s2, s3 = cluster.start("s1 s2 s3", secure=True)

    def policy(*services):
        rules = (f'service "{name}" {{ policy = "write" }}' for name in services)
        return {"Name": "app", "Rules": " ".join(rules)}

    policy_id = s1.put("acl/policy", policy("kept", "removed"))["ID"]
    secret = s1.put("acl/token", {"Policies": [{"ID": policy_id}]})["SecretID"]
    cluster.advance(3)
    s2.kill()
    s3.kill()
    s1.begin("PUT", f"acl/policy/{policy_id}", policy("kept", "added"))
    cluster.advance(10)

    def statuses():
        return [
            s1.http("PUT", "agent/service/register", {"Name": name}, token=secret).status
            for name in ("kept", "removed", "added")
        ]

    assert statuses() == [200, 403, 403]
    s2.start()
    cluster.wait_until(lambda: statuses() == [200, 403, 200])
