"""Each proposal gets exactly one result or error."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex, ServerId, Term
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server import proposals as module
from svcmesh.store.server.proposals import Proposals
from tests.patience import until

LEADER = ServerId("leader")


samples: list[tuple[str, float]] = []


def run(scenario: Callable[[Proposals], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        proposals = Proposals(lambda: LEADER, lambda name, ms: samples.append((name, ms)))
        await scenario(proposals)
        proposals.close("the test is over")

    asyncio.run(main())


def ignore(_: object) -> None:
    return


def entry(index: int, term: int) -> LogEntry:
    return LogEntry(LogIndex(index), Term(term), EntryKind.COMMAND, b"")


def logged(proposals: Proposals, *commands: bytes) -> list[list[object]]:
    """Append commands from index 10 in term 3, and return each one's list of results."""
    told: list[list[object]] = [[] for _ in commands]
    for command, mine in zip(commands, told, strict=True):
        proposals.add(command, mine.append)
    taken = proposals.take_new()
    assert [one.command for one in taken] == list(commands)
    proposals.note_logged(taken, first=LogIndex(10), term=Term(3))
    return told


def test_only_the_first_of_a_turn_has_to_see_to_the_log() -> None:
    async def scenario(proposals: Proposals) -> None:
        assert [proposals.add(b"a", ignore), proposals.add(b"b", ignore)] == [True, False]
        assert [one.command for one in proposals.take_new()] == [b"a", b"b"]
        assert proposals.take_new() == []
        assert proposals.add(b"c", ignore)

    run(scenario)


def test_the_result_is_of_the_own_entry() -> None:
    async def scenario(proposals: Proposals) -> None:
        told = logged(proposals, b"a", b"b")
        proposals.note_applied(entry(11, 3), "of b")
        assert told == [[], ["of b"]]

    run(scenario)


def test_a_place_that_another_leader_has_taken_is_no_result() -> None:
    async def scenario(proposals: Proposals) -> None:
        (told,) = logged(proposals, b"a")
        proposals.note_applied(entry(10, 4), "of another")
        assert list(map(type, told)) == [NoLeaderError]

    run(scenario)


def test_somebody_who_fails_with_a_result_keeps_it_from_nobody_else() -> None:
    async def scenario(proposals: Proposals) -> None:
        def fail(_: object) -> None:
            raise ValueError("simulated bug")

        told: list[object] = []
        proposals.add(b"a", fail)
        proposals.add(b"b", told.append)
        proposals.note_logged(proposals.take_new(), first=LogIndex(10), term=Term(3))
        proposals.fail_logged("lost")
        assert list(map(str, told)) == [
            "lost before the write was confirmed; it may still be applied"
        ]

    run(scenario)


def test_what_is_committed_when_leadership_is_lost_is_answered_when_it_is_applied() -> None:
    async def scenario(proposals: Proposals) -> None:
        certain, lost = logged(proposals, b"a", b"b")
        proposals.fail_logged("leadership was lost", after=LogIndex(10))
        proposals.note_applied(entry(10, 3), "done")
        assert certain == ["done"]
        assert list(map(type, lost)) == [OutcomeUnknownError]

    run(scenario)


def test_a_command_is_measured_when_it_is_applied() -> None:
    async def scenario(proposals: Proposals) -> None:
        samples.clear()
        proposals.add(b"a", ignore, "kvs.apply")
        proposals.add(b"b", ignore)
        proposals.note_logged(proposals.take_new(), first=LogIndex(10), term=Term(3))
        assert samples == []
        proposals.note_applied(entry(10, 3), "done")
        proposals.note_applied(entry(11, 3), "done")
        assert [name for name, _ in samples] == ["kvs.apply"]

    run(scenario)


def test_when_it_is_over_who_was_not_logged_knows_that_nothing_happened() -> None:
    async def scenario(proposals: Proposals) -> None:
        (unknown,) = logged(proposals, b"a")
        refused: list[object] = []
        proposals.add(b"b", refused.append)
        proposals.close("stopped")
        assert list(map(type, [*unknown, *refused])) == [OutcomeUnknownError, NoLeaderError]

    run(scenario)


def test_one_that_waits_too_long_is_answered_and_later_ones_in_their_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PROPOSAL_TIMEOUT_S", 0.01)

    async def scenario(proposals: Proposals) -> None:
        for command in (b"a", b"b"):
            (told,) = logged(proposals, command)
            await until(lambda told=told: told)
            assert "waiting for a quorum" in str(told[0])

    run(scenario)
