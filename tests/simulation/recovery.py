"""The procedures of docs/operate/recovery.md."""

import json
import shutil


def writes(node, key="key"):
    """Return whether an agent acknowledges a KV write."""
    return node.http("PUT", f"kv/{key}", 1).status == 200


def write_peers_file(*survivors):
    """Give each of the stopped `survivors` a `peers.json` that lists them all."""
    listed = [{"id": (one.data_dir / "node-id").read_text().strip()} for one in survivors]
    for one in survivors:
        (one.data_dir / "raft/peers.json").write_text(json.dumps(listed))


def remove_raft_data(server):
    shutil.rmtree(server.data_dir / "raft")
