"""Enabling gossip encryption in a running cluster that has ACLs but no TLS."""

import base64
import json
from pathlib import Path

import pytest

from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

pytestmark = pytest.mark.interop

NET = "127.0.78"
TOKEN = "7d3f0c52-1b4e-4a86-9c0d-5e2f8a6b1c34"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": TOKEN, "agent": TOKEN}}
FIRST_STEP = {
    "encrypt": base64.b64encode(bytes(32)).decode(),
    "encrypt_verify_incoming": False,
    "encrypt_verify_outgoing": False,
}


def server(number: int, folder: Path, **settings: object) -> Svcmesh:
    file = folder / f"s{number}.json"
    file.write_text(json.dumps({"server": True, "acl": ACL, **settings}))
    return Svcmesh(f"s{number}", f"{NET}.{number}", folder, f"-config-file={file}")


def test_server_with_a_gossip_key_follows_a_leader_that_has_none_yet(tmp_path: Path) -> None:
    leader = server(1, tmp_path, bootstrap_expect=1)
    follower = server(2, tmp_path, retry_join=[leader.address], retry_interval="1s", **FIRST_STEP)
    with killed_on_exit(leader, follower):
        wait_until(
            lambda: leader.http("/v1/kv/k", method="PUT", body=1, token=TOKEN), what="a write"
        )
        wait_until(
            lambda: follower.http("/v1/kv/k?stale", token=TOKEN), what="the follower has the key"
        )
        assert "can read every token" in follower.output()
