"""acl.md: the tokens that a client agent has saved, in the first seconds after its start."""

import pytest

REGISTER = "PUT", "agent/service/register", {"Name": "web"}
LOOK_UP = "GET", "agent/services"


@pytest.mark.slow
def test_saved_tokens_are_used_only_after_a_server_has_answered_or_failed_to(cluster):
    s1, c1, _ = cluster.start("s1 c1 c2", secure=True)
    identity = {"ServiceIdentities": [{"ServiceName": "web"}]}
    kept, deleted, default = (s1.put("acl/token", identity) for _ in range(3))
    c1.put("agent/token/default", {"Token": default["SecretID"]})
    cluster.advance(5)

    def restart_and_send(*requests):
        """Return the status of each request, and the time until the last response."""
        c1.kill()
        c1.start()
        started_at = cluster.now
        sent = [c1.begin(*request, token=token) for request, token in requests]
        return [one.wait().status for one in sent], cluster.now - started_at

    # Nothing has changed, so the server must not hold back its answer.
    statuses, took_s = restart_and_send((REGISTER, kept["SecretID"]))
    assert (statuses, took_s < 1) == ([200], True)

    # Remembered peers are redialed one at a time, and the server may come first.
    c1.settings["retry_join"] = ["c2.test"]
    cluster.cut(s1, c1)
    cut_at = cluster.now
    assert restart_and_send((LOOK_UP, ""))[0] == [200]
    assert c1.dns("c1.node", "A").code == "NOERROR"
    assert cluster.now - cut_at < 2
    statuses, took_s = restart_and_send((REGISTER, kept["SecretID"]), (REGISTER, ""))
    assert statuses == [200, 200]
    # Three seconds for the tokens, and one for the leader's confirmation of the registration.
    assert 2 < took_s < 4.5

    c1.kill()
    cluster.heal()
    for token in deleted, default:
        assert s1.http("DELETE", f"acl/token/{token['AccessorID']}").status == 200
    statuses, _ = restart_and_send(
        (REGISTER, deleted["SecretID"]),
        (LOOK_UP, deleted["SecretID"]),
        (REGISTER, ""),
        (LOOK_UP, default["SecretID"]),
        (REGISTER, kept["SecretID"]),
    )
    assert statuses == [403, 403, 403, 403, 200]


@pytest.mark.slow
def test_deleted_token_is_denied_by_an_agent_that_learns_of_the_cutover_late(cluster, monkeypatch):
    s1, c1 = cluster.start("s1 c1", secure=True)
    token = s1.put("acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
    cluster.advance(5)
    c1.kill()
    s1.delete(f"acl/token/{token['AccessorID']}")
    with monkeypatch.context() as starting:
        starting.setattr(
            "svcmesh.agent.acl.access_control.AccessControl.is_consul_authoritative", True
        )
        c1.start()
    assert c1.http(*LOOK_UP, token=token["SecretID"]).status == 403
