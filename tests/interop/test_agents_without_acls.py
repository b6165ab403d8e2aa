"""Agents without ACLs give their clients no privileges in a cluster that has ACLs."""

import base64
import json
from pathlib import Path
from urllib.error import HTTPError

import pytest

from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

pytestmark = pytest.mark.interop

NET = "127.0.171"
TOKEN = "7d3f0c52-1b4e-4a86-9c0d-5e2f8a6b1c34"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": TOKEN, "agent": TOKEN}}
KEY = base64.b64encode(bytes(32)).decode()


def agent(number: int, folder: Path, **settings: object) -> Svcmesh:
    file = folder / f"n{number}.json"
    file.write_text(json.dumps(settings))
    return Svcmesh(f"n{number}", f"{NET}.{number}", folder, f"-config-file={file}")


def assert_write_is_denied(through: Svcmesh) -> None:
    def is_denied() -> bool:
        try:
            through.http("/v1/kv/k", method="PUT", body=2)
        except HTTPError as error:
            return error.code == 403
        pytest.fail(f"{through.name} wrote a key without a token")

    wait_until(is_denied, what=f"{through.name} reaches the leader")
    assert is_denied(), "on the fast path, which needs a connection to the leader"


@pytest.mark.parametrize(
    "gossip",
    [{}, {"encrypt": KEY}, {"encrypt": KEY, "encrypt_verify_incoming": False}],
    ids=["no key", "key", "transition"],
)
def test_forwarded_write_is_denied(tmp_path: Path, gossip: dict[str, object]) -> None:
    leader = agent(1, tmp_path, server=True, bootstrap_expect=1, acl=ACL, **gossip)
    joining = {"retry_join": [leader.address], "retry_interval": "1s", **gossip}
    follower = agent(2, tmp_path, server=True, acl={"enabled": False}, **joining)
    with killed_on_exit(leader, follower):
        wait_until(
            lambda: leader.http("/v1/kv/k", method="PUT", body=1, token=TOKEN), what="a write"
        )
        assert_write_is_denied(follower)
        # With one of two servers denying, a client forwards requests instead of refusing them.
        with killed_on_exit(client := agent(3, tmp_path, **joining)):
            assert_write_is_denied(client)


def test_change_is_not_attributed_to_a_token_in_a_cluster_without_acls(tmp_path: Path) -> None:
    server = agent(1, tmp_path, server=True, bootstrap_expect=1)
    with killed_on_exit(server):
        wait_until(lambda: server.http("/v1/kv/k", method="PUT", body=1), what="a write")
        assert [one["ChangedBy"] for one in server.http("/v1/kv/k?history")] == [""]
