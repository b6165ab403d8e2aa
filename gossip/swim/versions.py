"""Protocol version compatibility between members (section 7).

`Vsn` is [pmin, pmax, pcur, dmin, dmax, dcur], where p is the membership protocol and d the delegate
protocol (Serf). A peer's pmax, never its pcur, determines which features are used.
"""

from collections.abc import Iterable
from itertools import chain

from gossip.swim.table import MemberEntry
from gossip.types import MemberState
from gossip.wire.messages import PushPullNode

VSN_BYTES = 6
PMAX_TCP_PING = 3
PMAX_NACK = 4
PMAX_CRC = 5
PMAX_RELAY = 5


def own_vsn(delegate_version: int) -> bytes:
    """Return the `Vsn` that the local member advertises."""
    return bytes((1, 5, 2, 2, 5, delegate_version))


def pmax(vsn: bytes) -> int:
    """Return the highest protocol version that a member supports."""
    return vsn[1]


def is_wellformed(vsn: bytes) -> bool:
    """Return True if `vsn` is valid in an alive message (8.4 step 2)."""
    return len(vsn) == VSN_BYTES and 0 < vsn[0] <= vsn[1]


def are_compatible(own: bytes, remote: bytes) -> bool:
    """Return True if each side supports the other's current versions. Both must be valid."""
    return all(
        a[low] <= b[low + 2] <= a[low + 1]
        for a, b in ((own, remote), (remote, own))
        for low in (0, 3)
    )


_Member = MemberEntry | PushPullNode


def merge_obstacle(local: Iterable[_Member], remote: Iterable[_Member]) -> str | None:
    """Return why two states have incompatible versions, or None if they can merge (section 7).

    All alive members must support the current versions of all members, including dead ones.
    """
    # Even large pools have few distinct versions, so deduplicate them in one pass.
    local, remote = list(local), list(remote)
    kinds = {(member.vsn, member.state) for member in chain(local, remote)}
    speaking = {
        vsn for vsn, state in kinds if state == MemberState.ALIVE and len(vsn) >= VSN_BYTES - 1
    }
    p_low = max((vsn[0] for vsn in speaking), default=0)
    p_high = min((vsn[1] for vsn in speaking), default=255)
    d_low = max((vsn[3] for vsn in speaking), default=0)
    d_high = min((vsn[4] for vsn in speaking), default=255)
    for vsn in sorted({vsn for vsn, _ in kinds}):
        p_cur, d_cur = (vsn[2], vsn[5]) if len(vsn) >= VSN_BYTES else (0, 0)
        if p_low <= p_cur <= p_high and d_low <= d_cur <= d_high:
            continue
        name = next(member.name for member in chain(local, remote) if member.vsn == vsn)
        if not p_low <= p_cur <= p_high:
            return f"{name!r} speaks protocol {p_cur}, but the pool supports {p_low} to {p_high}"
        return f"{name!r} speaks delegate {d_cur}, but the pool supports {d_low} to {d_high}"
    return None
