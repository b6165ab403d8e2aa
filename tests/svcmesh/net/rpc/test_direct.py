"""RPC calls on the task-free fast path give the same responses and errors as other calls."""

import asyncio
import gc
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from svcmesh.net.rpc import Methods, RpcClosedError, RpcError, RpcPool, RpcServer, RpcTimeoutError
from svcmesh.net.rpc.serving import Reply, ServedCalls
from tests.support.builders import new_rpc_pool, new_rpc_server
from tests.svcmesh.net.rpc.wire import raw

Address = tuple[str, int]


class Callee:
    """Handles some bodies on the fast path, and the rest in a task."""

    def __init__(self) -> None:
        self.replies: list[Reply] = []
        self.by_task: list[object] = []

    @property
    def methods(self) -> Methods:
        return Methods({"do": self.do}, {}, direct={"do": self.begin})

    def begin(self, body: Any, reply: Reply) -> bool:
        match body:
            case "now":
                reply("done")
            case "later":
                self.replies.append(reply)
            case "refuse":
                reply(RpcError("no-leader", "nobody"))
            case "break":
                raise LookupError("a bug")
            case _:
                return False
        return True

    async def do(self, body: object, _: float) -> object:
        self.by_task.append(body)
        if body == "refuse by task":
            raise RpcError("no-leader", "nobody")
        return body


class Caller:
    """Starts calls and collects their outcomes."""

    def __init__(self, pool: RpcPool, to: Address) -> None:
        self.pool, self.to = pool, to
        self.ended: list[object] = []
        self._changed = asyncio.Event()

    def begin(self, body: object, *, timeout_s: float = 5.0) -> bool:
        return self.pool.start_call(self.to, raw("do", body), self._note, timeout_s=timeout_s)

    def _note(self, outcome: object) -> None:
        self.ended.append(outcome)
        self._changed.set()

    async def next(self) -> object:
        while not self.ended:
            self._changed.clear()
            await self._changed.wait()
        return self.ended.pop(0)


def run(scenario: Callable[[Callee, Caller, RpcServer], Coroutine[None, None, None]]) -> None:
    async def main() -> None:
        callee = Callee()
        server = new_rpc_server(callee.methods)
        to = await server.start("127.0.0.1", 0)
        pool = new_rpc_pool()
        try:
            async with asyncio.timeout(60):
                caller = Caller(pool, to)
                assert not caller.begin("now"), "there is no connection yet"
                await pool.call(to, raw("do", "now"), timeout_s=5)
                await scenario(callee, caller, server)
        finally:
            await pool.close()
            await server.close()

    asyncio.run(main())


def test_direct_method_replies_now_or_later_or_falls_back_to_a_task() -> None:
    async def scenario(callee: Callee, caller: Caller, _: RpcServer) -> None:
        for body in ("now", "later", "task"):
            assert caller.begin(body)
        assert [await caller.next(), await caller.next()] == ["done", "task"]
        callee.replies[0]("at last")
        assert await caller.next() == "at last"
        assert callee.by_task == ["task"]

    run(scenario)


@pytest.mark.parametrize(
    ("body", "code"),
    [("refuse", "no-leader"), ("refuse by task", "no-leader"), ("break", "internal")],
)
def test_errors_are_returned_with_their_code(body: str, code: str) -> None:
    async def scenario(_: Callee, caller: Caller, __: RpcServer) -> None:
        caller.begin(body)
        error = await caller.next()
        assert isinstance(error, RpcError)
        assert error.code == code
        caller.begin("now")
        assert await caller.next() == "done"

    run(scenario)


def test_unanswered_call_fails_on_timeout_or_disconnect() -> None:
    async def scenario(callee: Callee, caller: Caller, server: RpcServer) -> None:
        caller.begin("later", timeout_s=0.02)
        assert isinstance(await caller.next(), RpcTimeoutError)
        caller.begin("later")
        caller.begin("later")
        await caller.pool.call(caller.to, raw("do", "now"), timeout_s=5)
        await server.close()
        for _ in range(2):
            assert isinstance(await caller.next(), RpcClosedError)
        for reply in callee.replies:
            reply("too late")
        assert not caller.ended

    run(scenario)


async def unexpected(frame: list[Any]) -> None:
    pytest.fail(f"a small response was deferred: {frame}")


def test_repeated_call_id_does_not_evade_the_concurrency_limit() -> None:
    async def main() -> None:
        callee, counters, sent = Callee(), Counter[str](), list[list[Any]]()

        def answer(frame: list[Any], _: bool) -> bool:
            sent.append(frame)
            return True

        served = ServedCalls(
            callee.methods,
            2,
            counters=counters,
            try_respond=answer,
            respond_later=unexpected,
            on_ended=lambda: None,
        )
        for _ in range(5):
            served.serve(1, "do", "later", 5.0)
        assert (len(served), len(callee.replies)) == (2, 2)
        assert [frame[2] for frame in sent] == ["overloaded"] * 3
        assert counters == {"dropped.overloaded": 3}
        callee.replies[0]("done")
        assert len(served) == 1

    asyncio.run(main())


def test_direct_call_leaves_no_reference_cycle() -> None:
    async def main() -> None:
        served = ServedCalls(
            Callee().methods,
            1,
            counters=Counter(),
            try_respond=lambda *_: True,
            respond_later=unexpected,
            on_ended=lambda: None,
        )
        gc.collect()
        for call_id in range(20):
            served.serve(call_id, "do", "now", 5.0)
        assert gc.collect() == 0

    asyncio.run(main())


def test_a_method_that_fails_is_counted(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(_: Callee, caller: Caller, server: RpcServer) -> None:
        caller.begin("break")
        await caller.next()
        assert server.counters["failed.call"] == 1

    run(scenario)
    assert "unexpected error in an RPC call handler" in caplog.text
