"""Each proposal gets exactly one result or error."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex, Term
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server import proposals as module
from svcmesh.store.server.proposals import Proposals
from tests.support.patience import until

samples: list[tuple[str, float]] = []


def run(scenario: Callable[[Proposals], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        proposals = Proposals(lambda name, ms: samples.append((name, ms)))
        await scenario(proposals)
        proposals.close("the test is over")

    asyncio.run(main())


def ignore(_: object) -> None:
    return


def entry(index: int, term: int) -> LogEntry:
    return LogEntry(LogIndex(index), Term(term), EntryKind.COMMAND, b"")


def logged(proposals: Proposals, *commands: bytes) -> list[list[object]]:
    """Append commands from index 10 in term 3, and return each one's list of results."""
    results: list[list[object]] = [[] for _ in commands]
    for command, received in zip(commands, results, strict=True):
        proposals.add(command, received.append)
    taken = proposals.drain_new()
    assert [one.command for one in taken] == list(commands)
    proposals.record_appended(taken, first=LogIndex(10), term=Term(3))
    return results


def test_add_returns_true_only_for_first_proposal_of_a_batch() -> None:
    async def scenario(proposals: Proposals) -> None:
        assert [proposals.add(b"a", ignore), proposals.add(b"b", ignore)] == [True, False]
        assert [one.command for one in proposals.drain_new()] == [b"a", b"b"]
        assert proposals.drain_new() == []
        assert proposals.add(b"c", ignore)

    run(scenario)


def test_result_goes_to_the_proposal_at_the_applied_index() -> None:
    async def scenario(proposals: Proposals) -> None:
        results = logged(proposals, b"a", b"b")
        proposals.handle_applied(entry(11, 3), "of b")
        assert results == [[], ["of b"]]

    run(scenario)


def test_overwritten_proposal_fails_with_no_leader() -> None:
    async def scenario(proposals: Proposals) -> None:
        (results,) = logged(proposals, b"a")
        proposals.handle_applied(entry(10, 4), "of another")
        assert list(map(type, results)) == [NoLeaderError]

    run(scenario)


def test_failing_callback_does_not_affect_other_proposals() -> None:
    async def scenario(proposals: Proposals) -> None:
        def fail(_: object) -> None:
            raise ValueError("simulated bug")

        results: list[object] = []
        proposals.add(b"a", fail)
        proposals.add(b"b", results.append)
        proposals.record_appended(proposals.drain_new(), first=LogIndex(10), term=Term(3))
        proposals.fail_logged("lost")
        assert list(map(str, results)) == [
            "lost before the write was confirmed; it may have happened or may still happen"
        ]

    run(scenario)


def test_committed_proposal_gets_its_result_after_leadership_is_lost() -> None:
    async def scenario(proposals: Proposals) -> None:
        certain, lost = logged(proposals, b"a", b"b")
        proposals.fail_logged("leadership was lost", after=LogIndex(10))
        proposals.handle_applied(entry(10, 3), "done")
        assert certain == ["done"]
        assert list(map(type, lost)) == [OutcomeUnknownError]

    run(scenario)


def test_latency_is_sampled_when_command_is_applied() -> None:
    async def scenario(proposals: Proposals) -> None:
        samples.clear()
        proposals.add(b"a", ignore, "kvs.apply")
        proposals.add(b"b", ignore)
        proposals.record_appended(proposals.drain_new(), first=LogIndex(10), term=Term(3))
        assert samples == []
        proposals.handle_applied(entry(10, 3), "done")
        proposals.handle_applied(entry(11, 3), "done")
        assert [name for name, _ in samples] == ["kvs.apply"]

    run(scenario)


def test_close_distinguishes_appended_from_queued_proposals() -> None:
    async def scenario(proposals: Proposals) -> None:
        (unknown,) = logged(proposals, b"a")
        refused: list[object] = []
        proposals.add(b"b", refused.append)
        proposals.close("stopped")
        assert list(map(type, [*unknown, *refused])) == [OutcomeUnknownError, NoLeaderError]

    run(scenario)


def test_successive_proposals_each_time_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PROPOSAL_TIMEOUT_S", 0.01)

    async def scenario(proposals: Proposals) -> None:
        for command in (b"a", b"b"):
            (results,) = logged(proposals, command)
            await until(lambda told=results: told)
            assert "waiting for a quorum" in str(results[0])

    run(scenario)
