"""Wire format of Raft messages: compatibility across versions, and malformed input."""

from contextlib import suppress

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.errors import DecodeError
from svcmesh.raft.cluster_meta import ClusterId, ClusterMeta
from svcmesh.raft.codec import pack_message, unpack_message_untrusted
from svcmesh.raft.messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    Message,
    ReadReply,
    ReadRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from svcmesh.raft.types import (
    EntryKind,
    LogEntry,
    LogIndex,
    Membership,
    ReadId,
    ServerId,
    Term,
)

T, I = Term, LogIndex  # noqa: E741 -- short, for a table
MEMBERS = Membership((ServerId("a"), ServerId("b")), (ServerId("c"),)).encode()
CHARTER = ClusterMeta(ClusterId("g"), 1, (ClusterId("f"),)).encode()
ENTRIES = (
    LogEntry(I(8), T(4), EntryKind.COMMAND, b"x"),
    LogEntry(I(9), T(5), EntryKind.NOOP, b""),
    LogEntry(I(10), T(5), EntryKind.MEMBERS, MEMBERS),
    LogEntry(I(11), T(5), EntryKind.CLUSTER_META, CHARTER),
)

RECORDED: list[tuple[Message, str]] = [
    (VoteRequest(T(5), I(70000), T(4), True, False), "960005ce0001117004c3c2"),
    (VoteReply(T(5), True, False), "940105c3c2"),
    (
        AppendRequest(T(5), I(7), T(4), ENTRIES, I(2**40)),
        "960205070494930400c40178930501c400930502c4099292a161a16291a163930503c40793a1670191a166"
        "cf0000010000000000",
    ),
    (AppendReply(T(5), False, I(7), I(6), T(3)), "960305c2070603"),
    (Heartbeat(T(5), I(6), 200), "94040506ccc8"),
    (HeartbeatReply(T(5), 200), "930505ccc8"),
    (TimeoutNow(T(5)), "920605"),
    (ReadRequest(T(5), ReadId(2**63 - 1), True), "940705cf7fffffffffffffffc3"),
    (ReadReply(T(5), ReadId(9), I(0)), "9408050900"),
]
"""The encodings produced by earlier versions."""


@pytest.mark.parametrize(("message", "recorded"), RECORDED)
def test_messages_match_recorded_wire_format(message: Message, recorded: str) -> None:
    assert msgpack.packb(pack_message(message)).hex() == recorded
    packed = msgpack.unpackb(bytes.fromhex(recorded))
    assert unpack_message_untrusted(packed) == message
    assert unpack_message_untrusted([*packed, "a later field"]) == message


@pytest.mark.parametrize(
    "packed",
    [
        None, [], [99], [True, 5, True, False], [6], [6, -1], [6, 2**63], [6, True], [6, 1.0],
        [1, 5, 1, 0], [2, 5, 7, 4, [[4, 9, b""]], 0], [2, 5, 7, 4, [[4, 0, "AAAA"]], 0],
        [2, 5, 7, 4, [[4, 2, b"no members"]], 0], [2, 5, 7, 4, [[4, 3, b"no charter"]], 0],
    ],
)  # fmt: skip
def test_malformed_message_is_rejected(packed: object) -> None:
    with pytest.raises(DecodeError):
        unpack_message_untrusted(packed)


anything = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 9) | st.floats() | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=10,
)


@given(st.integers(0, 8), st.lists(anything, max_size=6))
def test_arbitrary_list_raises_only_decode_error(kind: int, fields: list[object]) -> None:
    with suppress(DecodeError):
        unpack_message_untrusted([kind, *fields])
