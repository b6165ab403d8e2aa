"""How long requests wait for a new leader."""

import asyncio

import pytest

from svcmesh.store.forwarding.leader_wait import ELECTION_S, QUIET_S, LeaderWaitPolicy
from svcmesh.store.results import NoLeaderError


def test_wait_for_a_leader_is_shared_and_restarts_after_a_leader_is_seen(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        now = 100.0
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
        policy = LeaderWaitPolicy()
        assert policy.should_retry()
        now += ELECTION_S
        assert not policy.should_retry()
        # There was, or may have been, a leader in between.
        policy.record_leader()
        assert policy.should_retry()
        now += ELECTION_S
        assert not policy.should_retry()
        now += QUIET_S + 1
        assert policy.should_retry()

    asyncio.run(scenario())


def test_wait_restarts_if_the_server_has_known_a_leader_since_the_last_failure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        now, has_leader = 100.0, False
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
        policy = LeaderWaitPolicy(has_leader=lambda: has_leader)
        # This is at startup, before an election. Later requests were served locally.
        assert policy.should_retry()
        now, has_leader = now + 2 * ELECTION_S, True
        assert policy.should_retry()
        # The wait for a known but unreachable leader is still bounded.
        for _ in range(12):
            now += ELECTION_S / 10
            left = policy.should_retry()
        assert not left

    asyncio.run(scenario())


@pytest.mark.parametrize("end", ["success", "quiet"])
def test_slow_attempts_to_reach_a_known_leader_restart_the_wait_only_once(monkeypatch, end):
    async def scenario() -> None:
        now = 100.0
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
        policy = LeaderWaitPolicy(has_leader=lambda: True)
        for _ in range(2):
            verdicts = []
            for _ in range(5):
                now += 2
                verdicts.append(policy.should_retry())
            assert verdicts == [True, True, True, False, False]
            if end == "success":
                policy.record_leader()
            else:
                now += QUIET_S

    asyncio.run(scenario())


def test_quick_retries_leave_the_restart_for_the_next_election(monkeypatch):
    async def scenario() -> None:
        now = 100.0
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
        policy = LeaderWaitPolicy(has_leader=lambda: True)
        for pause_s in (0, 0.1, 0.1, 2 * ELECTION_S):
            now += pause_s
            assert policy.should_retry()

    asyncio.run(scenario())


def test_retry_eventually_raises_no_leader_error() -> None:
    async def no_leader() -> None:
        raise NoLeaderError

    async def scenario() -> None:
        with pytest.raises(NoLeaderError):
            await LeaderWaitPolicy(0.05).retry(no_leader)

    asyncio.run(scenario())
