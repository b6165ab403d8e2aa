"""Steps around a write on a slow disk."""

from base64 import b64encode

OLD, NEW = (b64encode(letter * 32).decode() for letter in (b"a", b"b"))
SLOW_SYNC_S = 0.2


def advance_until(cluster, condition):
    """Wait for `condition` in steps that are much shorter than a write to the slow disk."""
    assert any(condition() for _ in cluster.during(30, every_s=SLOW_SYNC_S / 20))


def applied_index(server):
    return server.get("agent/self")["Stats"]["raft"]["applied_index"]
