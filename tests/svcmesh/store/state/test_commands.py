"""Command decoding, which must be identical in all releases so that states do not diverge."""

import msgpack
import pytest

from svcmesh.store.state import CommandError
from svcmesh.store.state.entries import decode_command

SESSION = ["id", "name", "node", ["serfHealth"], [["web", ""]], 15, "release", "", 0, 0]


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("kv.set", ["key", b"value", 2**64 - 1]),
        ("session.create", SESSION),
        ("session.create", [*SESSION, ["an older check"]]),
        ("txn", [["set", "key", b"value", 0, 0, ""]]),
        ("autopilot.set", [{"CleanupDeadServers": True}, None]),
    ],
)
def test_commands_from_every_release_are_decoded(kind: str, body: list[object]) -> None:
    command, wall_ms, _ = decode_command(msgpack.packb([kind, 5, body]))
    assert (command.KIND, wall_ms) == (kind, 5)


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("kv.new", ["key"]),
        ("kv.set", ["key", b"value"]),
        ("kv.set", ["key", b"value", 0, 0]),
        ("kv.set", ["key", "value", 0]),
        ("kv.set", ["key", b"value", True]),
        ("kv.set", ["key", b"value", 1.0]),
        ("session.create", SESSION[:-1]),
        ("session.create", [*SESSION, [], 0]),
        ("session.create", [*SESSION, [1]]),
        ("txn", [["set", "key", b"value", 0, 0]]),
        ("autopilot.set", [{}, "0"]),
    ],
)
def test_malformed_command_is_rejected(kind: str, body: list[object]) -> None:
    with pytest.raises(CommandError):
        decode_command(msgpack.packb([kind, 5, body]))
