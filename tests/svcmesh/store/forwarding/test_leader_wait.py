"""How long requests wait for a new leader."""

import asyncio

import pytest

from svcmesh.store.forwarding.leader_wait import ELECTION_S, QUIET_S, LeaderWaitPolicy
from svcmesh.store.results import NoLeaderError


def test_the_first_to_miss_a_leader_waits_and_the_others_no_longer_than_that(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        now = 100.0
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
        patience = LeaderWaitPolicy()
        assert patience.is_left()
        now += ELECTION_S
        assert not patience.is_left()
        # There was, or may have been, a leader in between.
        patience.note_leader()
        assert patience.is_left()
        now += ELECTION_S
        assert not patience.is_left()
        now += QUIET_S + 1
        assert patience.is_left()

    asyncio.run(scenario())


def test_a_server_that_knew_a_leader_until_now_waits_for_the_next_though_it_missed_one_before(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        now, has_leader = 100.0, False
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
        patience = LeaderWaitPolicy(has_leader=lambda: has_leader)
        # This is at startup, before an election. Later requests were served locally.
        assert patience.is_left()
        now, has_leader = now + 2 * ELECTION_S, True
        assert patience.is_left()
        # The wait for a known but unreachable leader is still bounded.
        for _ in range(12):
            now += ELECTION_S / 10
            left = patience.is_left()
        assert not left

    asyncio.run(scenario())


def test_who_asks_is_told_in_the_end_that_nobody_leads() -> None:
    async def nobody() -> None:
        raise NoLeaderError

    async def scenario() -> None:
        with pytest.raises(NoLeaderError):
            await LeaderWaitPolicy(0.05).ask(nobody)

    asyncio.run(scenario())
