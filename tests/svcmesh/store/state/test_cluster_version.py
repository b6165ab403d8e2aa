"""Commands that some server cannot read are rejected, naming the servers to upgrade."""

import pytest

from svcmesh.acl.records import Token, encode_record
from svcmesh.store.state import CommandKind, encode_command
from svcmesh.store.state.cluster_version import (
    ACCESS,
    IDENTITY,
    LATEST,
    MESH,
    VersionedFeature,
    features_in,
    rejection_reason,
)
from svcmesh.store.state.machine import StoreState

FEATURES = (
    VersionedFeature(
        2, "a transaction with get-or-empty", lambda kind, body: "get-or-empty" in str(body)
    ),
)
LARGE = bytes(512 * 1024 + 1)
PLAIN, NEW = [["get"]], [["get-or-empty"]]


@pytest.mark.parametrize(
    ("body", "level", "reads", "why"),
    [
        (PLAIN, 1, {"s1": 2, "s2": 1}, None),
        (NEW, 2, {"s1": 2, "s2": 2}, None),
        (
            NEW,
            1,
            {"s1": 2, "s3": 0, "s2": 1},
            "a transaction with get-or-empty: not every server can read that yet. Upgrade s2, s3",
        ),
        (
            NEW,
            1,
            {"s1": 2, "s2": 2},
            "a transaction with get-or-empty: the servers have just been upgraded, try again in a "
            "moment",
        ),
    ],
)
def test_feature_above_the_cluster_version_is_rejected(
    body: object, level: int, reads: dict[str, int], why: str | None
) -> None:
    new = features_in(CommandKind.TRANSACTION, body, FEATURES)
    assert rejection_reason(new, version=level, reads=reads) == why


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (CommandKind.SET, ["k", LARGE, 0]),
        (CommandKind.LOCK, ["k", LARGE, 0, "session"]),
        (CommandKind.TRANSACTION, [["get", "j", b"", 0, 0, ""], ["set", "k", LARGE, 0, 0, ""]]),
    ],
)
def test_large_values_are_rejected_until_all_servers_support_them(
    kind: CommandKind, body: list[object]
) -> None:
    why = rejection_reason(
        features_in(kind, body), version=ACCESS, reads={"s1": LATEST, "s2": ACCESS}
    )
    assert why == "a value of more than 512 KiB: not every server can read that yet. Upgrade s2"
    assert features_in(CommandKind.SET, ["k", LARGE[1:], 0]) == []


def test_snapshot_with_tokens_is_rejected_until_all_servers_support_acls() -> None:
    store = StoreState()

    def why() -> str | None:
        new = features_in(CommandKind.RESTORE_PART, ["id", b"".join(store.freeze())])
        return rejection_reason(new, version=IDENTITY, reads={"s1": IDENTITY})

    store.apply(1, encode_command(CommandKind.SET, ["access", b"access", 0], wall_ms=0))
    assert why() is None
    token = [encode_record(Token("t1", "s1")), 0]
    store.apply(2, encode_command(CommandKind.ACCESS_SET, token, wall_ms=0))
    assert why() == "access control: not every server can read that yet. Upgrade s1"


def test_non_utf_8_key_is_rejected_until_all_servers_support_it() -> None:
    store = StoreState()

    def why(kind: CommandKind, body: list[object]) -> str | None:
        return rejection_reason(
            features_in(kind, body), version=MESH, reads={"s1": LATEST, "s2": MESH}
        )

    refused = "a name that is not valid UTF-8: not every server can read that yet. Upgrade s2"
    operation = ["get", "caf\udce9", b"", 0, 0, ""]
    assert why(CommandKind.SET, ["caf\udce9", b"", 0]) == refused
    assert why(CommandKind.TRANSACTION, [operation]) == refused
    assert why(CommandKind.SET, ["café", b"\xe9", 0]) is None
    for index, name in enumerate(("café", "caf\udce9"), start=1):
        restored = ["id", b"".join(store.freeze())]
        assert why(CommandKind.RESTORE_PART, restored) is None
        store.apply(index, encode_command(CommandKind.SET, [name, b"", 0], wall_ms=0))
    store.apply(3, encode_command(CommandKind.DELETE, ["caf\udce9"], wall_ms=0))
    later = StoreState()
    later.restore(later.load(store.freeze()))
    # The key is still in the history.
    assert why(CommandKind.RESTORE_PART, ["id", b"".join(later.freeze())]) == refused


@pytest.mark.parametrize("body", [[], ["id"], ["id", 7]])
def test_malformed_restore_chunk_is_left_to_the_state_machine(
    body: list[object],
) -> None:
    assert features_in(CommandKind.RESTORE_PART, body) == []
