"""A write is applied at most once per request ID."""

import asyncio
from collections.abc import Awaitable, Callable
from math import nan

import pytest
from msgspec.structs import replace

from svcmesh.api.common.forwarded_messages import PackedResponse
from svcmesh.cluster.wan.calls import idempotency
from svcmesh.cluster.wan.calls.idempotency import REMEMBER_S, RequestMemory
from svcmesh.cluster.wan.messages import Ticket
from svcmesh.net.rpc import ErrorCode, RpcError
from tests.support import virtual


def run(scenario: Callable[[RequestMemory, Ticket], Awaitable[None]]) -> None:
    async def main() -> None:
        memory = RequestMemory()
        await scenario(memory, memory.issue_ticket())
        await memory.close()

    virtual.run(main())


class Work:
    """A write that counts its executions."""

    def __init__(self) -> None:
        self.times = 0
        self.may_end = asyncio.Event()
        self.may_end.set()

    async def __call__(self) -> object:
        self.times += 1
        await self.may_end.wait()
        return ["done", self.times]


async def code_of(call: Awaitable[object]) -> str:
    with pytest.raises(RpcError) as failed:
        await call
    return failed.value.code


def test_duplicate_request_is_executed_once() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        work = Work()
        first = await memory.run(b"id", ticket, work)
        assert await memory.run(b"id", ticket, work) == first == ["done", 1]

    run(scenario)


def test_write_continues_after_its_caller_is_canceled() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        work = Work()
        work.may_end.clear()
        caller = asyncio.create_task(memory.run(b"id", ticket, work))
        await asyncio.sleep(0)
        caller.cancel()
        await asyncio.sleep(2 * REMEMBER_S)
        settling = asyncio.create_task(memory.settle(b"id", ticket))
        await asyncio.sleep(0)
        work.may_end.set()
        assert await settling == ["done", 1]

    run(scenario)


def test_settling_an_unseen_request_voids_it() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        assert await code_of(memory.settle(b"id", ticket)) == ErrorCode.VOID
        assert await code_of(memory.run(b"id", ticket, Work())) == ErrorCode.VOID

    run(scenario)


def test_errors_are_cached_like_results() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        async def refuse() -> object:
            raise RpcError("refused", "no")

        assert await code_of(memory.run(b"id", ticket, refuse)) == "refused"
        assert await code_of(memory.settle(b"id", ticket)) == "refused"

    run(scenario)


@pytest.mark.parametrize("change", [{"boot_id": b"other"}, {"issued_at": 1.0}, {"issued_at": nan}])
def test_ticket_that_this_process_did_not_issue_is_rejected(change: dict[str, object]) -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        assert await code_of(memory.run(b"id", replace(ticket, **change), Work())) == ErrorCode.VOID
        assert await code_of(memory.settle(b"id", replace(ticket, **change))) == ErrorCode.FORGOTTEN

    run(scenario)


def test_write_that_arrives_a_minute_late_is_rejected() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        await asyncio.sleep(REMEMBER_S)
        assert await code_of(memory.run(b"id", ticket, Work())) == ErrorCode.VOID

    run(scenario)


def test_results_expire_after_a_minute_and_settle_as_forgotten() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        await memory.run(b"id", ticket, Work())
        await asyncio.sleep(REMEMBER_S - 1.0)
        assert await memory.settle(b"id", ticket) == ["done", 1]
        await asyncio.sleep(2.0)
        assert await code_of(memory.settle(b"id", ticket)) == ErrorCode.FORGOTTEN
        assert await code_of(memory.settle(b"other", memory.issue_ticket())) == ErrorCode.VOID

    run(scenario)


@pytest.mark.parametrize(("limit", "value"), [("REQUESTS_MAX", 4), ("ANSWER_BYTES_MAX", 250)])
def test_evicted_write_is_neither_applied_again_nor_reported_as_void(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(idempotency, limit, value)

    async def hundred_bytes() -> object:
        return PackedResponse(200, {}, b"x" * 92, "")

    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        await memory.run(b"first", ticket, hundred_bytes)
        for number in range(5):
            await asyncio.sleep(0.001)
            await memory.run(b"%d" % number, memory.issue_ticket(), hundred_bytes)
        assert await code_of(memory.settle(b"first", ticket)) == ErrorCode.FORGOTTEN
        assert await code_of(memory.run(b"first", ticket, hundred_bytes)) == ErrorCode.VOID

    run(scenario)


def test_memory_full_of_running_writes_accepts_no_more_records(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(idempotency, "REQUESTS_MAX", 1)

    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        work = Work()
        work.may_end.clear()
        running = asyncio.create_task(memory.run(b"running", ticket, work))
        await asyncio.sleep(0)
        assert await code_of(memory.run(b"id", ticket, Work())) == ErrorCode.OVERLOADED
        assert await code_of(memory.settle(b"id", ticket)) == ErrorCode.FORGOTTEN
        running.cancel()

    run(scenario)


def test_evicting_a_slow_older_write_does_not_make_a_delayed_copy_look_new() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        slow, fast = Work(), Work()
        slow.may_end.clear()
        running = asyncio.create_task(memory.run(b"slow", ticket, slow))
        await asyncio.sleep(1)
        later_ticket = memory.issue_ticket()
        await memory.run(b"fast", later_ticket, fast)
        await asyncio.sleep(1)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(idempotency, "ANSWER_BYTES_MAX", 0)
            await code_of(memory.settle(b"evicts fast", ticket))
            slow.may_end.set()
            await running
            assert await code_of(memory.run(b"fast", later_ticket, fast)) == ErrorCode.VOID
        assert fast.times == 1

    run(scenario)


def test_cache_holds_as_many_results_as_fit_in_its_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "ANSWER_BYTES_MAX", 200)

    async def hundred_bytes() -> object:
        return [{"key": 47 * "v", "k": 9 * "v"}, bytes(40)]

    async def scenario(memory: RequestMemory, _: Ticket) -> None:
        tickets = []
        for number in range(6):
            await asyncio.sleep(0.001)
            tickets.append(memory.issue_ticket())
            await memory.run(b"%d" % number, tickets[-1], hundred_bytes)
        assert await code_of(memory.settle(b"3", tickets[3])) == ErrorCode.FORGOTTEN
        assert await memory.settle(b"4", tickets[4]) == await hundred_bytes()

    run(scenario)


def test_voided_request_is_not_confirmed_to_a_ticket_that_the_cache_no_longer_covers() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        foreign = replace(ticket, boot_id=b"other")
        assert await code_of(memory.settle(b"voided", ticket)) == ErrorCode.VOID
        assert await code_of(memory.settle(b"voided", foreign)) == ErrorCode.FORGOTTEN
        assert await code_of(memory.settle(b"id", foreign)) == ErrorCode.FORGOTTEN
        assert await memory.run(b"id", ticket, Work()) == ["done", 1]

    run(scenario)


def test_voided_requests_expire_too() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        await code_of(memory.settle(b"id", ticket))
        await asyncio.sleep(REMEMBER_S + 1)
        assert await code_of(memory.settle(b"id", ticket)) == ErrorCode.FORGOTTEN

    run(scenario)


def test_closing_cancels_running_writes() -> None:
    async def scenario(memory: RequestMemory, ticket: Ticket) -> None:
        work = Work()
        work.may_end.clear()
        running = asyncio.create_task(memory.run(b"id", ticket, work))
        await asyncio.sleep(1)
        await memory.close()
        await asyncio.sleep(1)
        assert running.cancelled()

    run(scenario)
