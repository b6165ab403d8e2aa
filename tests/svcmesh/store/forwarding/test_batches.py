"""Writes are batched, and each gets its own result."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import msgpack
import pytest

from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.store.forwarding.batches import (
    BATCH_BYTES_MAX,
    PackedWrite,
    WriteBatches,
    verdict_of,
)
from svcmesh.store.forwarding.leader_wait import LeaderWaitPolicy
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state.commands import CommandError, KvSet
from svcmesh.store.state.entries import decode_forwarded_untrusted


class Leader:
    """A fake leader that returns `answer(key)` for each write, by default the key."""

    def __init__(self, answer: Callable[[str], Any] = lambda key: ["ok", key]) -> None:
        self.batches: list[int] = []
        self._answer = answer

    async def handle(self, writes: list[PackedWrite]) -> list[Any]:
        self.batches.append(len(writes))
        await asyncio.sleep(0)
        keys = [decode_forwarded_untrusted(packed).key for packed in writes]
        return [answer for key in keys if (answer := self._answer(key)) is not None]

    def batches_of(self, lasts_s: float = 0.0) -> WriteBatches:
        return WriteBatches(self.handle, lambda _, __: False, LeaderWaitPolicy(lasts_s))


def run(scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
    asyncio.run(scenario())


def add(batches: WriteBatches, key: str, value: bytes = b"v") -> asyncio.Future[list[Any]]:
    return batches.add(KvSet(key, value, 0))


def test_writes_in_one_loop_iteration_share_a_batch_and_get_their_own_results() -> None:
    async def scenario() -> None:
        leader = Leader()
        batches = leader.batches_of()
        answers = await asyncio.gather(*(add(batches, f"k{n}") for n in range(5)))
        assert answers == [["ok", f"k{n}"] for n in range(5)]
        await add(batches, "later")
        assert leader.batches == [5, 1]

    run(scenario)


def test_a_batch_is_bounded_in_number_and_bytes() -> None:
    async def scenario() -> None:
        leader = Leader()
        batches = leader.batches_of()
        await asyncio.gather(*(add(batches, f"k{n}") for n in range(600)))
        assert leader.batches == [512, 88]
        leader.batches.clear()
        half = bytes(BATCH_BYTES_MAX // 2)
        await asyncio.gather(*(add(batches, f"k{n}", half) for n in range(3)))
        assert leader.batches == [1, 1, 1]

    run(scenario)


def test_each_write_has_its_own_verdict() -> None:
    verdicts: dict[str, Any] = {
        "good": ["ok", True],
        "bad": ["error", "too large"],
        "nobody": ["no-leader", ""],
        "lost": ["outcome-unknown", "leadership was lost"],
        "odd": 5,
    }

    async def scenario() -> None:
        batches = Leader(verdicts.get).batches_of()
        waiting = {key: add(batches, key) for key in [*verdicts, "missing"]}
        await asyncio.wait(waiting.values())
        assert waiting["good"].result() == ["ok", True]
        assert waiting["bad"].result() == ["error", "too large"]
        assert isinstance(waiting["nobody"].exception(), NoLeaderError)
        # A write without a valid result may have been applied.
        for key in ("lost", "odd", "missing"):
            assert isinstance(waiting[key].exception(), OutcomeUnknownError), key

    run(scenario)


def test_malformed_result_does_not_affect_other_writes() -> None:
    async def scenario() -> None:
        deep: list[Any] = []
        for _ in range(2000):
            deep = [deep]

        async def pass_on(batch: list[bytes]) -> list[Any]:
            return [deep, ["no-leader", deep], ["ok", True]]

        batches = WriteBatches(pass_on, lambda _, __: False, LeaderWaitPolicy(0))
        *unknown, known = (add(batches, key) for key in "abc")
        assert await known == ["ok", True]
        for future in unknown:
            with pytest.raises(OutcomeUnknownError):
                await future

    run(scenario)


def test_write_is_retried_until_there_is_a_leader() -> None:
    async def scenario() -> None:
        attempts: list[str] = []

        def answer(key: str) -> list[Any]:
            attempts.append(key)
            return ["no-leader", ""] if len(attempts) < 3 else ["ok", key]

        assert await add(Leader(answer).batches_of(lasts_s=60.0), "a") == ["ok", "a"]
        assert attempts == ["a", "a", "a"]

    run(scenario)


def test_a_batch_that_fails_fails_all_of_its_writes() -> None:
    async def refuse(_: list[PackedWrite]) -> list[Any]:
        raise NoLeaderError

    async def scenario() -> None:
        batches = WriteBatches(refuse, lambda _, __: False, LeaderWaitPolicy(0.0))
        waiting = [add(batches, key) for key in "ab"]
        await asyncio.wait(waiting)
        assert all(isinstance(each.exception(), NoLeaderError) for each in waiting)

    run(scenario)


def test_cancelled_write_does_not_affect_other_writes() -> None:
    async def scenario() -> None:
        batches = Leader().batches_of()
        cancelled, other = add(batches, "a"), add(batches, "b")
        cancelled.cancel()
        assert await other == ["ok", "b"]

    run(scenario)


def test_failing_callback_does_not_affect_other_writes() -> None:
    def fail(_: object) -> None:
        raise ValueError("a mistake of ours")

    async def scenario() -> None:
        batches = Leader().batches_of()
        batches.begin(KvSet("a", b"v", 0), fail)
        async with asyncio.timeout(10):
            assert await add(batches, "b") == ["ok", "b"]

    run(scenario)


def test_fast_path_sends_a_batch_without_a_task() -> None:
    begun: list[Callable[[Any], None]] = []

    def begin(writes: list[PackedWrite], done: Callable[[Any], None]) -> bool:
        begun.append(done)
        return True

    async def scenario() -> None:
        leader = Leader()
        batches = WriteBatches(leader.handle, begin, LeaderWaitPolicy(0.0))
        answers: list[Any] = []
        for key in "ab":
            batches.begin(KvSet(key, b"", 0), answers.append)
        await asyncio.sleep(0)
        assert not answers
        begun[0]([["ok", True], ["no-leader", ""]])
        assert answers[0] == ["ok", True]
        assert isinstance(answers[1], NoLeaderError)
        assert leader.batches == []

    run(scenario)


def test_batch_falls_back_to_other_servers_if_the_first_knows_no_leader() -> None:
    def begin(_: list[PackedWrite], done: Callable[[Any], None]) -> bool:
        done(NoLeaderError())
        return True

    async def scenario() -> None:
        leader = Leader()
        batches = WriteBatches(leader.handle, begin, LeaderWaitPolicy(0.0))
        assert await add(batches, "a") == ["ok", "a"]
        assert leader.batches == [1]

    run(scenario)


@pytest.mark.parametrize(
    "packed",
    [
        7,
        b"",
        b"\xc1",
        msgpack.packb(["kv.set"]),
        msgpack.packb(["no.such", []]),
        msgpack.packb(["kv.set", "body"]),
        msgpack.packb([["kv.set"], []]),
        b"\x92\xa3txn" + b"\x91" * 100_000 + b"\xc0",
    ],
)
def test_malformed_write_is_rejected(packed: object) -> None:
    with pytest.raises(CommandError):
        decode_forwarded_untrusted(packed)


def test_outcomes_are_converted_to_wire_format() -> None:
    assert verdict_of(["ok", 1]) == ["ok", 1]
    assert verdict_of(NoLeaderError())[0] == "no-leader"
    assert verdict_of(OutcomeUnknownError("lost")) == ["outcome-unknown", "lost"]
    with pytest.raises(ZeroDivisionError):
        verdict_of(ZeroDivisionError())
