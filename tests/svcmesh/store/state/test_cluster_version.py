"""Commands that some server cannot read are rejected, naming the servers to upgrade."""

import pytest

from svcmesh.acl.records import Token, encode_record
from svcmesh.store.state import encode_command
from svcmesh.store.state.cluster_version import (
    ACCESS,
    IDENTITY,
    LATEST,
    MESH,
    VersionedFeature,
    rejection_reason,
)
from svcmesh.store.state.commands import (
    AclSet,
    AnyCommand,
    KvDelete,
    KvLock,
    KvSet,
    RestorePart,
    Transaction,
)
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.operations import KvOperation

LARGE = bytes(512 * 1024 + 1)
PLAIN, NEW = [], [VersionedFeature(2, "a transaction with get-or-empty")]


@pytest.mark.parametrize(
    ("new", "level", "reads", "why"),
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
    new: list[VersionedFeature], level: int, reads: dict[str, int], why: str | None
) -> None:
    assert rejection_reason(new, version=level, supported=reads) == why


@pytest.mark.parametrize(
    "command",
    [
        KvSet("k", LARGE, 0),
        KvLock("k", LARGE, 0, "session"),
        Transaction(
            [KvOperation("get", "j", b"", 0, 0, ""), KvOperation("set", "k", LARGE, 0, 0, "")]
        ),
    ],
)
def test_large_values_are_rejected_until_all_servers_support_them(command: AnyCommand) -> None:
    why = rejection_reason(
        command.features(), version=ACCESS, supported={"s1": LATEST, "s2": ACCESS}
    )
    assert why == "a value of more than 512 KiB: not every server can read that yet. Upgrade s2"
    assert KvSet("k", LARGE[1:], 0).features() == []


def test_snapshot_with_tokens_is_rejected_until_all_servers_support_acls() -> None:
    store = StoreState()

    def why() -> str | None:
        new = RestorePart("id", b"".join(store.freeze())).features()
        return rejection_reason(new, version=IDENTITY, supported={"s1": IDENTITY})

    store.apply(1, encode_command(KvSet("access", b"access", 0), wall_ms=0))
    assert why() is None
    token = [encode_record(Token("t1", "s1")), 0]
    store.apply(2, encode_command(AclSet(*token), wall_ms=0))
    assert why() == "access control: not every server can read that yet. Upgrade s1"


def test_non_utf_8_key_is_rejected_until_all_servers_support_it() -> None:
    store = StoreState()

    def why(command: AnyCommand) -> str | None:
        return rejection_reason(
            command.features(), version=MESH, supported={"s1": LATEST, "s2": MESH}
        )

    refused = "a name that is not valid UTF-8: not every server can read that yet. Upgrade s2"
    operation = KvOperation("get", "caf\udce9", b"", 0, 0, "")
    assert why(KvSet("caf\udce9", b"", 0)) == refused
    assert why(Transaction([operation])) == refused
    assert why(KvSet("café", b"\xe9", 0)) is None
    for index, name in enumerate(("café", "caf\udce9"), start=1):
        restored = ["id", b"".join(store.freeze())]
        assert why(RestorePart(*restored)) is None
        store.apply(index, encode_command(KvSet(name, b"", 0), wall_ms=0))
    store.apply(3, encode_command(KvDelete("caf\udce9"), wall_ms=0))
    later = StoreState()
    later.restore(later.load(store.freeze()))
    # The key is still in the history.
    assert why(RestorePart("id", b"".join(later.freeze()))) == refused
