"""Reads share read index rounds, but never a round that started before the read."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from svcmesh.store.results import NoLeaderError
from svcmesh.store.server import read_index
from svcmesh.store.server.read_index import ReadRounds


class Rounds:
    """Read index rounds that the test completes manually."""

    def __init__(self, *, is_leader: bool = True) -> None:
        self.begun: list[asyncio.Future[None]] = []
        self.has_leader = True
        self.reads = ReadRounds(self._begin, lambda: is_leader)

    def _begin(self) -> asyncio.Future[None]:
        if not self.has_leader:
            raise NoLeaderError
        self.begun.append(asyncio.get_running_loop().create_future())
        return self.begun[-1]


def run(scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
    asyncio.run(scenario())


async def turns(count: int = 5) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


def test_reads_in_one_loop_iteration_share_a_round() -> None:
    async def scenario() -> None:
        rounds = Rounds()
        waiting = [rounds.reads.join() for _ in range(3)]
        await turns()
        assert len(rounds.begun) == 1
        rounds.begun[0].set_result(None)
        await asyncio.gather(*waiting)

    run(scenario)


def test_canceled_read_does_not_affect_the_others_in_its_round() -> None:
    async def scenario() -> None:
        rounds = Rounds()
        canceled, other = rounds.reads.join(), rounds.reads.join()
        await turns()
        canceled.cancel()
        await turns()
        assert not other.done()
        rounds.begun[0].set_result(None)
        await turns()
        assert other.done()
        assert other.exception() is None

    run(scenario)


def test_read_during_a_round_waits_for_the_next_round() -> None:
    async def scenario() -> None:
        rounds = Rounds()
        first = rounds.reads.join()
        await turns()
        second = rounds.reads.join()
        await turns()
        assert len(rounds.begun) == 1
        rounds.begun[0].set_result(None)
        await turns()
        assert first.done()
        assert not second.done()
        rounds.begun[1].set_result(None)
        await second

    run(scenario)


def test_failed_round_fails_only_its_own_reads() -> None:
    async def scenario() -> None:
        rounds = Rounds()
        first = rounds.reads.join()
        await turns()
        second = rounds.reads.join()
        rounds.begun[0].set_exception(NoLeaderError())
        await turns()
        assert isinstance(first.exception(), NoLeaderError)
        rounds.begun[1].set_result(None)
        await second
        rounds.has_leader = False
        third = rounds.reads.join()
        await turns()
        assert isinstance(third.exception(), NoLeaderError)

    run(scenario)


def test_follower_round_times_out(monkeypatch: Any) -> None:
    monkeypatch.setattr(read_index, "FOLLOWER_TIMEOUT_S", 0.01)

    async def scenario() -> None:
        rounds = Rounds(is_leader=False)
        waiting = rounds.reads.join()
        await asyncio.wait([waiting], timeout=5)
        assert isinstance(waiting.exception(), NoLeaderError)

    run(scenario)
