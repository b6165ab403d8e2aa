"""A name conflict is reported for as long as both agents exist."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from gossip.swim.effects import NameConflict
from gossip.types import Address, MemberName
from gossip.wire.messages import Alive
from svcmesh.cluster.lan.conflicts import SILENT_S, NameClaim, NameClaims, ended_conflicts
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import (
    ALIVE,
    FAILED,
    client,
)

HERE, THERE = Address("10.0.0.1", 8301), Address("10.0.0.2", 8301)


def test_conflict_ends_when_not_repeated_or_when_the_member_moved() -> None:
    claims = NameClaims()
    claimant = Alive(1, MemberName("n1"), THERE.packed, THERE.port, b"", b"")
    claims.note(NameConflict(MemberName("n1"), HERE, claimant), now=0.0, now_utc=5.0)
    (claim,) = claims.current(now=1.0, place_of=lambda _: HERE)
    assert (claim.holder, claim.claimant, claim.since_utc) == (HERE, THERE, 5.0)
    assert not claims.current(now=SILENT_S, place_of=lambda _: HERE)
    assert not claims.current(now=1.0, place_of=lambda _: THERE)


@pytest.mark.parametrize(
    ("host", "now", "is_same"),
    [("10.0.0.2", SILENT_S - 1, True), ("10.0.0.2", SILENT_S, False), ("10.0.0.3", 1, False)],
)
def test_repeated_conflict_is_extended_and_keeps_its_start_time(host, now, is_same):
    claims = NameClaims()
    for address, at in (THERE, 0), (Address(host, 8301), now):
        claimant = Alive(1, "n1", address.packed, address.port, b"", b"")
        claims.note(NameConflict("n1", HERE, claimant), now=at, now_utc=at)
    (claim,) = claims.current(now=now + SILENT_S - 1, place_of=lambda _: HERE)
    assert (claim.claimant.host, claim.since_utc) == (host, 0 if is_same else now)


@in_virtual_time
@pytest.mark.parametrize(
    ("error", "renamed", "has_ended"),
    [
        (None, FAILED, False),
        (TimeoutError, FAILED, False),
        (ConnectionRefusedError, FAILED, True),
        (None, ALIVE, True),
    ],
)
async def test_conflict_has_ended_if_the_claimant_stopped_or_was_renamed(error, renamed, has_ended):
    transport, members = Mock(), [client("n2", renamed, host=THERE.host)]
    connect = AsyncMock(return_value=(transport, None), side_effect=error)
    asyncio.get_running_loop().create_connection = connect
    ended = await ended_conflicts([NameClaim("n1", HERE, THERE, 0, 0)], lambda: members)
    assert ("n1" in ended, transport.close.called) == (has_ended, error is None)
