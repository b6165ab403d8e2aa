"""The choice of server for forwarded requests, and that writes are never retried unsafely."""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import cached_property
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.config import load_config
from svcmesh.config.settings.listeners import LimitsConfig
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.net.rpc import (
    ErrorCode,
    OutcomeUnknownError,
    Rpc,
    RpcClosedError,
    RpcError,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
)
from svcmesh.net.rpc.watchdog import Watchdog
from svcmesh.store.forwarding.forwarder import Forwarder
from svcmesh.store.forwarding.messages import ApplyWrites
from svcmesh.store.forwarding.rate import CallRate
from svcmesh.store.results import NoLeaderError, RateLimitedError, StoreError
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.status import GetRaftStatus
from tests.support.builders import new_forwarder, raft_status
from tests.svcmesh.net.rpc.wire import on_the_wire

SERVERS = [
    KnownServer(f"s{n}", f"n{n}", (f"127.0.0.{n}", 8300), 0, ServerLiveness.ALIVE) for n in range(3)
]
WHERE = {server.address: server.id for server in SERVERS}
LOST = [RpcClosedError("closed"), RpcTimeoutError("late")]
NEVER_SENT = [RpcRefusedError("nobody there"), RpcError(ErrorCode.NO_LEADER, "no leader")]


class Forwarded(Rpc[str], frozen=True):
    METHOD = "m"

    hops: int


class Pool:
    """A fake RPC pool that returns or raises the given outcomes in order."""

    def __init__(self, *outcomes: object, unheard: Collection[str] = ()) -> None:
        self.called: list[str] = []
        self._unheard = unheard
        self._outcomes = list(outcomes)

    @cached_property
    def watchdog(self) -> Watchdog:
        return Watchdog(cast("RpcPool", self), transferred_at=lambda _: 0.0)

    def received_bytes(self, _: tuple[str, int]) -> int:
        return 0

    def is_unacknowledged(self, address: tuple[str, int]) -> bool:
        return WHERE[address] in self._unheard

    def _next(self, address: tuple[str, int]) -> object:
        self.called.append(WHERE[address])
        return self._outcomes.pop(0)

    @on_the_wire
    async def call(
        self, address: tuple[str, int], method: str, _: object, *, timeout_s: float
    ) -> object:
        if method == GetRaftStatus.METHOD:
            return raft_status("s1")
        assert 0 < timeout_s <= 10
        outcome = self._next(address)
        if isinstance(outcome, SvcmeshError):
            raise outcome
        return outcome

    def start_call(
        self,
        address: tuple[str, int],
        request: ApplyWrites,
        done: Callable[[Any], None],
        *,
        timeout_s: float,
    ) -> bool:
        assert request == ApplyWrites([b"w"], hops=1)
        if not self._outcomes:
            return False
        done(self._next(address))
        return True


def follower(leader: str | None) -> Consensus:
    """Return a minimal fake Raft node for server s0."""
    found = SimpleNamespace(
        id="s0", is_leader=leader == "s0", leader=leader, is_active=True, last_contact_ms=0
    )
    return cast("Consensus", found)


def forwarder_for(pool: Pool, consensus: Consensus | None = None) -> Forwarder:
    return new_forwarder(cast("RpcPool", pool), lambda: SERVERS, consensus, Random(1))


def forward(
    pool: Pool, consensus: Consensus | None = None, *, hops: int = 0, is_write: bool = False
) -> object:
    async def main() -> object:
        on = forwarder_for(pool, consensus)
        return await on.call(Forwarded(hops), timeout_s=10.0, is_write=is_write)

    return asyncio.run(main())


def test_server_forwards_only_to_its_leader() -> None:
    pool = Pool("answer")
    assert forward(pool, follower("s2")) == "answer"
    assert pool.called == ["s2"]
    for leader in (None, "s0"):
        with pytest.raises(NoLeaderError):
            forward(Pool(), follower(leader))


def test_unresponsive_server_is_tried_last() -> None:
    for cut_off in WHERE.values():
        pool = Pool(NEVER_SENT[1], NEVER_SENT[1], "answer", unheard=[cut_off])
        assert forward(pool) == "answer"
        assert pool.called[2] == cut_off


def test_request_at_the_hop_limit_is_not_forwarded() -> None:
    with pytest.raises(NoLeaderError):
        forward(Pool(), follower("s2"), hops=2)


@pytest.mark.parametrize("is_write", [False, True])
@pytest.mark.parametrize("failure", NEVER_SENT)
def test_unexecuted_request_is_retried_on_the_next_server(
    failure: SvcmeshError, is_write: bool
) -> None:
    pool = Pool(failure, failure, "answer")
    assert forward(pool, is_write=is_write) == "answer"
    assert sorted(pool.called) == ["s0", "s1", "s2"]
    with pytest.raises(NoLeaderError):
        forward(Pool(failure, failure, failure), is_write=is_write)


@pytest.mark.parametrize("failure", LOST)
def test_lost_read_is_retried_but_lost_write_is_not(failure: SvcmeshError) -> None:
    assert forward(Pool(failure, "answer")) == "answer"
    pool = Pool(failure, "answer")
    with pytest.raises(OutcomeUnknownError, match="which may have happened"):
        forward(pool, is_write=True)
    assert len(pool.called) == 1


@pytest.mark.parametrize("code", ["internal", "too-large"])
def test_write_that_fails_after_it_started_has_an_unknown_outcome(code: str) -> None:
    with pytest.raises(OutcomeUnknownError, match="may have happened or may still happen"):
        forward(Pool(RpcError(code, "failed"), "answer"), is_write=True)
    with pytest.raises(StoreError, match="failed"):
        forward(Pool(RpcError(code, "failed"), "answer"))


def test_malformed_response_fails_a_read_and_leaves_the_outcome_of_a_write_unknown() -> None:
    with pytest.raises(StoreError, match="malformed response"):
        forward(Pool(7, "answer"))
    with pytest.raises(OutcomeUnknownError, match="malformed"):
        forward(Pool(7, "answer"), is_write=True)


def test_server_error_text_is_preserved() -> None:
    for is_write in (False, True):
        with pytest.raises(OutcomeUnknownError, match="unsure"):
            forward(Pool(RpcError(ErrorCode.OUTCOME_UNKNOWN, "unsure")), is_write=is_write)
        with pytest.raises(StoreError, match="bad key"):
            forward(Pool(RpcError("refused", "bad key")), is_write=is_write)


def test_unknown_method_error_says_to_upgrade_the_server() -> None:
    with pytest.raises(StoreError, match="server n2 is too old for this request: upgrade it"):
        forward(Pool(RpcError("unknown-method", "acl.request")), follower("s2"))


@pytest.mark.parametrize(
    ("outcome", "done"),
    [
        ([["ok", 1]], list),
        (RpcError(ErrorCode.NO_LEADER, ""), NoLeaderError),
        (RpcTimeoutError(""), OutcomeUnknownError),
        (DecodeError("malformed"), OutcomeUnknownError),
    ],
)
def test_fast_path_reports_the_same_outcomes(outcome: object, done: type) -> None:
    async def main() -> None:
        results: list[object] = []
        pool = Pool(outcome)
        assert forwarder_for(pool, follower("s1")).begin_writes([b"w"], results.append)
        assert pool.called == ["s1"]
        assert [type(result) for result in results] == [done]

    asyncio.run(main())


@pytest.mark.parametrize("leader", [None, "s0"])
def test_fast_path_is_skipped_without_a_remote_leader(leader: str | None) -> None:
    async def main() -> None:
        pool = Pool("answer")
        assert not forwarder_for(pool, follower(leader)).begin_writes([b"w"], lambda _: None)
        assert pool.called == []

    asyncio.run(main())


def test_client_agent_fast_path_obeys_the_rate_limit() -> None:
    async def main() -> None:
        pool, limits = Pool([], []), limited(rpc_rate=1, rpc_max_burst=1)
        rate = CallRate(lambda: limits, now=asyncio.get_running_loop().time())
        on = new_forwarder(cast("RpcPool", pool), lambda: SERVERS[:1], None, Random(1), rate=rate)
        assert [on.begin_writes([b"w"], lambda _: None) for _ in range(2)] == [True, False]
        assert len(pool.called) == 1

    asyncio.run(main())


def test_unsent_write_does_not_count_against_the_rate_limit() -> None:
    async def main() -> None:
        limits = limited(rpc_rate=1, rpc_max_burst=1)
        rate = CallRate(lambda: limits, now=asyncio.get_running_loop().time())
        on = new_forwarder(cast("RpcPool", Pool()), lambda: SERVERS[:1], None, Random(1), rate=rate)
        assert not on.begin_writes([b"w"], lambda _: None)
        assert rate.try_acquire(asyncio.get_running_loop().time())

    asyncio.run(main())


def test_stopped_server_forwards_to_any_other_server() -> None:
    stopped = cast("Any", follower(None))
    stopped.is_active = False
    pool = Pool("answer")
    assert forward(pool, stopped) == "answer"
    assert pool.called[0] != "s0"


def test_new_leader_is_used_immediately() -> None:
    async def main() -> None:
        consensus = cast("Any", follower("s1"))
        pool = Pool([], [])
        on = forwarder_for(pool, consensus)
        on.begin_writes([b"w"], lambda _: None)
        consensus.leader = "s2"
        on.begin_writes([b"w"], lambda _: None)
        assert pool.called == ["s1", "s2"]

    asyncio.run(main())


def limited(**given: int) -> LimitsConfig:
    """Return the default limits with the given overrides."""
    return replace(load_config({"dev": True}, []).limits, **given)


def test_call_rate_allows_a_burst_and_then_the_configured_rate() -> None:
    limits = limited(rpc_rate=2, rpc_max_burst=3)
    rate = CallRate(lambda: limits, now=100.0)
    assert [rate.try_acquire(100.0) for _ in range(4)] == [True, True, True, False]
    assert [rate.try_acquire(100.5), rate.try_acquire(100.5)] == [True, False]
    # Unused budget accumulates only up to the burst size.
    assert [rate.try_acquire(1000.0) for _ in range(4)] == [True, True, True, False]
    limits = limited()
    assert all(rate.try_acquire(1000.0) for _ in range(5000))


def test_rate_limited_call_is_rejected_without_contacting_a_server() -> None:
    async def main() -> None:
        pool, none = Pool(), limited(rpc_rate=1, rpc_max_burst=0)
        rate = CallRate(lambda: none, now=0.0)
        passing_on = new_forwarder(
            cast("RpcPool", pool), lambda: SERVERS, None, Random(1), rate=rate
        )
        with pytest.raises(RateLimitedError):
            await passing_on.call(Forwarded(0), timeout_s=10.0, is_write=True)
        assert pool.called == []

    asyncio.run(main())


@pytest.mark.parametrize(
    ("outcomes", "text"),
    [
        ([RpcError(ErrorCode.NO_LEADER, "No cluster leader")] * 3, "No cluster leader"),
        (
            [RpcRefusedError("our certificate has expired"), *NEVER_SENT],
            "No cluster leader can be reached: our certificate has expired",
        ),
        (
            [RpcError(ErrorCode.NO_LEADER, "No cluster leader can be reached: closed")] * 3,
            "No cluster leader can be reached: closed",
        ),
    ],
)
def test_unreachable_servers_are_distinguished_from_no_leader(
    outcomes: list[SvcmeshError], text: str
) -> None:
    with pytest.raises(NoLeaderError) as refused:
        forward(Pool(*outcomes))
    assert str(refused.value) == text


def test_calls_failures_and_rate_limited_calls_are_counted() -> None:
    async def main() -> None:
        limits = limited(rpc_rate=1, rpc_max_burst=2)
        rate = CallRate(lambda: limits, now=asyncio.get_running_loop().time())
        pool = cast("RpcPool", Pool("answer", RpcError("refused", "no")))
        forwarder = new_forwarder(pool, lambda: SERVERS, None, Random(1), rate=rate)
        await forwarder.call(Forwarded(0), timeout_s=10.0)
        for error in (StoreError, RateLimitedError):
            with pytest.raises(error):
                await forwarder.call(Forwarded(0), timeout_s=10.0)
        assert forwarder.counters == {"rpc": 3, "rpc_failed": 1, "rpc_exceeded": 1}

    asyncio.run(main())
