"""An agent that cannot reach any server announces that, with the reason."""

import asyncio
from random import Random
from typing import Any

import pytest

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.net.rpc import RpcRefusedError
from svcmesh.store.server_connectivity import (
    CLOSED,
    REJECTED_AFTER,
    SILENT_AFTER,
    ConnectivityMonitor,
)
from tests.support import virtual
from tests.support.builders import raft_status
from tests.svcmesh.net.rpc.wire import on_the_wire

SERVERS = [KnownServer(name, name, (name, 8300), 1, ServerLiveness.ALIVE) for name in ("a", "b")]


class Calls:
    def __init__(self, **failures: RpcRefusedError) -> None:
        self.failures = failures

    @on_the_wire
    async def call(self, to: tuple[str, int], *_: object, timeout_s: float) -> Any:  # as a server
        if (failure := self.failures.get(to[0])) is not None:
            raise failure
        return raft_status()


def announced_reason(calls: Calls, probes: int, servers: list[KnownServer] = SERVERS) -> str:
    announced = [""]
    contact = ConnectivityMonitor(
        calls,
        lambda: list(servers),
        announce=announced.append,
        agents=lambda: 2,
        rng=Random(1),
    )

    async def look() -> None:
        for _ in range(probes):
            await contact.probe()

    asyncio.run(look())
    return announced[-1]


class FailingCalls(Calls):
    """Servers that respond until `cut_at`, and then reject connections or time out."""

    def __init__(self, cut_at: float, *, why: RpcRefusedError | None) -> None:
        super().__init__()
        self.asked = 0
        self._cut_at, self._why = cut_at, why

    @on_the_wire
    async def call(self, to: tuple[str, int], *_: object, timeout_s: float) -> Any:
        self.asked += 1
        if asyncio.get_running_loop().time() >= self._cut_at:
            if self._why is None:
                await asyncio.sleep(timeout_s)
            raise self._why or RpcRefusedError("")
        return raft_status()

    async def wait_for_disconnect(self) -> None:
        left_s = self._cut_at - asyncio.get_running_loop().time()
        await (asyncio.Event().wait() if self._why is None else asyncio.sleep(left_s))


def announced_at(calls: FailingCalls) -> float:
    """Return the time at which the agent announces that it reaches no server."""

    async def follow() -> float:
        named: asyncio.Future[float] = asyncio.get_running_loop().create_future()

        def announce(why: str) -> None:
            if why and not named.done():
                named.set_result(asyncio.get_running_loop().time())

        contact = ConnectivityMonitor(
            calls,
            lambda: SERVERS[:1],
            announce=announce,
            agents=lambda: 2,
            rng=Random(1),
        )
        looking = asyncio.create_task(contact.run())
        at = await named
        looking.cancel()
        return at

    return virtual.run(follow())


REFUSED = RpcRefusedError("", is_listening=True, reason="unknown-authority")
DOWN = RpcRefusedError("", is_listening=False)


def test_rejection_reason_takes_precedence_over_an_unreachable_server() -> None:
    assert announced_reason(Calls(a=DOWN, b=REFUSED), REJECTED_AFTER - 1) == ""
    assert announced_reason(Calls(a=DOWN, b=REFUSED), REJECTED_AFTER) == "unknown-authority"


def test_nothing_is_announced_if_one_server_responds_or_none_is_needed() -> None:
    assert announced_reason(Calls(a=REFUSED), REJECTED_AFTER) == ""
    assert announced_reason(Calls(a=REFUSED, b=REFUSED), REJECTED_AFTER, []) == ""


def test_brief_server_restart_is_not_announced() -> None:
    assert announced_reason(Calls(a=DOWN, b=DOWN), SILENT_AFTER - 1) == ""
    assert announced_reason(Calls(a=DOWN, b=DOWN), SILENT_AFTER) == CLOSED


def test_announcement_is_cleared_by_the_first_response() -> None:
    calls = Calls(a=REFUSED, b=REFUSED)
    announced = [""]

    async def look() -> None:
        contact = ConnectivityMonitor(
            calls,
            lambda: list(SERVERS),
            announce=announced.append,
            agents=lambda: 2,
            rng=Random(1),
        )
        for _ in range(REJECTED_AFTER):
            await contact.probe()
        calls.failures = {}
        await contact.probe()

    asyncio.run(look())
    assert announced[-2:] == ["unknown-authority", ""]


@pytest.mark.parametrize("cut_at", [600.5, 601.7, 603.1, 604.9])
@pytest.mark.parametrize(("why", "within_s"), [(REFUSED, 2.5), (DOWN, 7.5), (None, 12.5)])
def test_lost_connectivity_is_announced_quickly_despite_infrequent_probes(
    why: RpcRefusedError | None, within_s: float, cut_at: float
) -> None:
    calls = FailingCalls(cut_at, why=why)
    assert cut_at < announced_at(calls) <= cut_at + within_s
    assert calls.asked < cut_at / 4
