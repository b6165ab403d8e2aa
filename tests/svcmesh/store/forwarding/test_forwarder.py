"""The choice of server for forwarded requests, and that writes are never retried unsafely."""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.config import load_config
from svcmesh.config.settings.listeners import LimitsConfig
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import (
    OutcomeUnknownError,
    RpcClosedError,
    RpcError,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
)
from svcmesh.store.forwarding.batches import NO_LEADER, UNKNOWN
from svcmesh.store.forwarding.forwarder import Forwarder
from svcmesh.store.forwarding.rate import CallRate
from svcmesh.store.results import NoLeaderError, RateLimitedError, StoreError
from svcmesh.store.server.consensus import Consensus

SERVERS = [
    KnownServer(f"s{n}", f"n{n}", (f"127.0.0.{n}", 8300), 0, ServerLiveness.ALIVE) for n in range(3)
]
WHERE = {server.address: server.id for server in SERVERS}
LOST = [RpcClosedError("closed"), RpcTimeoutError("late")]
NEVER_SENT = [RpcRefusedError("nobody there"), RpcError(NO_LEADER, "no leader")]


class Pool:
    """A fake RPC pool that returns or raises the given outcomes in order."""

    def __init__(self, *outcomes: object, unheard: Collection[str] = ()) -> None:
        self.asked: list[str] = []
        self._unheard = unheard
        self._outcomes = list(outcomes)

    def is_unheard(self, address: tuple[str, int]) -> bool:
        return WHERE[address] in self._unheard

    def _next(self, address: tuple[str, int]) -> object:
        self.asked.append(WHERE[address])
        return self._outcomes.pop(0)

    async def call(self, address: tuple[str, int], *_: object, timeout_s: float) -> object:
        assert 0 < timeout_s <= 10
        outcome = self._next(address)
        if isinstance(outcome, SvcmeshError):
            raise outcome
        return outcome

    def begin_call(
        self,
        address: tuple[str, int],
        method: str,
        body: object,
        done: Callable[[Any], None],
        *,
        timeout_s: float,
    ) -> bool:
        assert (method, body) == ("store.writes", [[b"w"], 1])
        if not self._outcomes:
            return False
        done(self._next(address))
        return True


def follower(leader: str | None) -> Consensus:
    """Return a minimal fake Raft node for server s0."""
    found = SimpleNamespace(id="s0", is_leader=leader == "s0", leader=leader, takes_part=True)
    return cast("Consensus", found)


def passing(pool: Pool, consensus: Consensus | None = None) -> Forwarder:
    return Forwarder(cast("RpcPool", pool), lambda: SERVERS, consensus, Random(1))


def ask(
    pool: Pool, consensus: Consensus | None = None, *, hops: int = 0, is_write: bool = False
) -> object:
    async def main() -> object:
        on = passing(pool, consensus)
        return await on.call("m", None, hops=hops, timeout_s=10.0, is_write=is_write)

    return asyncio.run(main())


def test_a_server_asks_its_leader_and_nobody_else() -> None:
    pool = Pool("answer")
    assert ask(pool, follower("s2")) == "answer"
    assert pool.asked == ["s2"]
    for leader in (None, "s0"):
        with pytest.raises(NoLeaderError):
            ask(Pool(), follower(leader))


def test_who_seems_to_be_cut_off_is_asked_last() -> None:
    for cut_off in WHERE.values():
        pool = Pool(NEVER_SENT[1], NEVER_SENT[1], "answer", unheard=[cut_off])
        assert ask(pool) == "answer"
        assert pool.asked[2] == cut_off


def test_what_has_come_too_far_goes_no_further() -> None:
    with pytest.raises(NoLeaderError):
        ask(Pool(), follower("s2"), hops=2)


@pytest.mark.parametrize("is_write", [False, True])
@pytest.mark.parametrize("failure", NEVER_SENT)
def test_what_was_not_done_is_asked_of_the_next(failure: SvcmeshError, is_write: bool) -> None:
    pool = Pool(failure, failure, "answer")
    assert ask(pool, is_write=is_write) == "answer"
    assert sorted(pool.asked) == ["s0", "s1", "s2"]
    with pytest.raises(NoLeaderError):
        ask(Pool(failure, failure, failure), is_write=is_write)


@pytest.mark.parametrize("failure", LOST)
def test_a_read_that_was_lost_is_asked_again_and_a_write_is_not(failure: SvcmeshError) -> None:
    assert ask(Pool(failure, "answer")) == "answer"
    pool = Pool(failure, "answer")
    with pytest.raises(OutcomeUnknownError, match="which may have happened"):
        ask(pool, is_write=True)
    assert len(pool.asked) == 1


def test_what_a_server_says_of_a_failure_is_kept() -> None:
    for is_write in (False, True):
        with pytest.raises(OutcomeUnknownError, match="unsure"):
            ask(Pool(RpcError(UNKNOWN, "unsure")), is_write=is_write)
        with pytest.raises(StoreError, match="bad key"):
            ask(Pool(RpcError("refused", "bad key")), is_write=is_write)


def test_a_leader_whose_release_does_not_know_the_method_is_to_be_upgraded() -> None:
    with pytest.raises(StoreError, match="server n2 is too old for this request: upgrade it"):
        ask(Pool(RpcError("unknown-method", "acl.request")), follower("s2"))


@pytest.mark.parametrize(
    ("outcome", "done"),
    [
        ([["ok", 1]], list),
        (RpcError(NO_LEADER, ""), NoLeaderError),
        (RpcTimeoutError(""), OutcomeUnknownError),
        ({"of": "another form"}, OutcomeUnknownError),
    ],
)
def test_writes_without_a_task_come_to_the_same(outcome: object, done: type) -> None:
    async def main() -> None:
        told: list[object] = []
        pool = Pool(outcome)
        assert passing(pool, follower("s1")).begin_writes([b"w"], told.append)
        assert pool.asked == ["s1"]
        assert [type(one) for one in told] == [done]

    asyncio.run(main())


@pytest.mark.parametrize("leader", [None, "s0"])
def test_writes_take_the_ordinary_way_where_no_other_leads(leader: str | None) -> None:
    async def main() -> None:
        pool = Pool("answer")
        assert not passing(pool, follower(leader)).begin_writes([b"w"], lambda _: None)
        assert pool.asked == []

    asyncio.run(main())


def test_an_agent_that_is_no_server_passes_writes_on_to_any_as_often_as_it_may() -> None:
    async def main() -> None:
        pool, limits = Pool([], []), limited(rpc_rate=1, rpc_max_burst=1)
        rate = CallRate(lambda: limits, now=asyncio.get_running_loop().time())
        on = Forwarder(cast("RpcPool", pool), lambda: SERVERS, None, Random(1), rate=rate)
        assert [on.begin_writes([b"w"], lambda _: None) for _ in range(2)] == [True, False]
        assert len(pool.asked) == 1

    asyncio.run(main())


def test_a_write_that_finds_no_connection_does_not_count_as_a_call() -> None:
    async def main() -> None:
        limits = limited(rpc_rate=1, rpc_max_burst=1)
        rate = CallRate(lambda: limits, now=asyncio.get_running_loop().time())
        on = Forwarder(cast("RpcPool", Pool()), lambda: SERVERS, None, Random(1), rate=rate)
        assert not on.begin_writes([b"w"], lambda _: None)
        assert rate.take(asyncio.get_running_loop().time())

    asyncio.run(main())


def test_a_server_that_has_stopped_asks_any_other() -> None:
    stopped = cast("Any", follower(None))
    stopped.takes_part = False
    pool = Pool("answer")
    assert ask(pool, stopped) == "answer"
    assert pool.asked[0] != "s0"


def test_a_new_leader_is_noticed_at_once() -> None:
    async def main() -> None:
        consensus = cast("Any", follower("s1"))
        pool = Pool([], [])
        on = passing(pool, consensus)
        on.begin_writes([b"w"], lambda _: None)
        consensus.leader = "s2"
        on.begin_writes([b"w"], lambda _: None)
        assert pool.asked == ["s1", "s2"]

    asyncio.run(main())


def limited(**given: int) -> LimitsConfig:
    """Return the default limits with the given overrides."""
    return replace(load_config({"dev": True}, []).limits, **given)


def test_an_agent_asks_the_servers_no_more_often_than_it_may() -> None:
    limits = limited(rpc_rate=2, rpc_max_burst=3)
    rate = CallRate(lambda: limits, now=100.0)
    assert [rate.take(100.0) for _ in range(4)] == [True, True, True, False]
    assert [rate.take(100.5), rate.take(100.5)] == [True, False]
    # Unused budget accumulates only up to the burst size.
    assert [rate.take(1000.0) for _ in range(4)] == [True, True, True, False]
    limits = limited()
    assert all(rate.take(1000.0) for _ in range(5000))


def test_who_asks_too_often_is_refused_before_anybody_is_asked() -> None:
    async def main() -> None:
        pool, none = Pool(), limited(rpc_rate=1, rpc_max_burst=0)
        rate = CallRate(lambda: none, now=0.0)
        passing_on = Forwarder(cast("RpcPool", pool), lambda: SERVERS, None, Random(1), rate=rate)
        with pytest.raises(RateLimitedError):
            await passing_on.call("m", None, hops=0, timeout_s=10.0, is_write=True)
        assert pool.asked == []

    asyncio.run(main())


@pytest.mark.parametrize(
    ("outcomes", "text"),
    [
        ([RpcError(NO_LEADER, "No cluster leader")] * 3, "No cluster leader"),
        (
            [RpcRefusedError("our certificate has expired"), *NEVER_SENT],
            "No cluster leader can be reached: our certificate has expired",
        ),
        (
            [RpcError(NO_LEADER, "No cluster leader can be reached: closed")] * 3,
            "No cluster leader can be reached: closed",
        ),
    ],
)
def test_that_no_server_can_be_asked_is_not_told_as_that_nobody_leads(
    outcomes: list[SvcmeshError], text: str
) -> None:
    with pytest.raises(NoLeaderError) as refused:
        ask(Pool(*outcomes))
    assert str(refused.value) == text


def test_calls_failures_and_rate_limited_calls_are_counted() -> None:
    async def main() -> None:
        limits = limited(rpc_rate=1, rpc_max_burst=2)
        rate = CallRate(lambda: limits, now=asyncio.get_running_loop().time())
        pool = cast("RpcPool", Pool("answer", RpcError("refused", "no")))
        forwarder = Forwarder(pool, lambda: SERVERS, None, Random(1), rate=rate)
        await forwarder.call("m", hops=0, timeout_s=10.0)
        for error in (StoreError, RateLimitedError):
            with pytest.raises(error):
                await forwarder.call("m", hops=0, timeout_s=10.0)
        assert forwarder.counters == {"rpc": 3, "rpc_failed": 1, "rpc_exceeded": 1}

    asyncio.run(main())
