"""The deadlines and retries of a cross-datacenter write, with scripted responses."""

import asyncio
from collections import Counter
from typing import Any

import pytest

from svcmesh.cluster.wan.calls.writes import ATTEMPTS_MAX, STEP_S_MIN, Writer
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.cluster.wan.messages import Outcome, OutcomeQuery, Request, Route, Ticket, Write
from svcmesh.cluster.wan.pings.keepalive import RETRY_S
from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.net.rpc import (
    ErrorCode,
    OutcomeUnknownError,
    RpcClosedError,
    RpcError,
    RpcRefusedError,
    RpcTimeoutError,
)
from tests.support import virtual

TICKET = Ticket(b"boot", 0.0)
VOID, OVERLOADED = RpcError(ErrorCode.VOID, ""), RpcError(ErrorCode.OVERLOADED, "")
STOPPED = RpcRefusedError("refused", is_listening=False)
CLOSED, TIMEOUT = RpcClosedError("closed"), RpcTimeoutError("timeout")


class Servers:
    """The router and the connections of a `Writer`, whose next hops are the servers a and b.

    Each kind of call gets the listed responses in order, and the last one repeats.
    """

    def __init__(self, *, is_client: bool = False, delay_s: float = 0.0, **responses: list) -> None:
        self.is_client, self._delay_s = is_client, delay_s
        self._responses = {"route": [Route(("x", 1), TICKET)], **responses}
        self.calls: list[tuple[str, float]] = []
        self.timeouts_s: list[float] = []
        self.noted_down: list[str] = []
        self.counters: Counter[str] = Counter()

    def next_hops(self, datacenter: str) -> list[ServerAddress]:
        return [ServerAddress((name, 1), "" if self.is_client else datacenter) for name in "ab"]

    async def try_servers(self, list_targets: Any, attempt: Any, _: float) -> object:
        return await attempt(list_targets())

    async def ticket(self, _: ServerAddress) -> Ticket:
        return (await self._respond("route")).ticket

    async def use(self, _: ServerAddress, request: object, *, timeout_s: float) -> object:
        self.timeouts_s.append(timeout_s)
        return await self._respond(
            {Write: "write", OutcomeQuery: "outcome"}.get(type(request), "route")
        )

    def down(self, _: object) -> list[ServerAddress]:
        return []

    failed = down

    def note_down(self, to: ServerAddress) -> None:
        self.noted_down.append(to.address[0])

    def discard_ticket(self, _: ServerAddress) -> None:
        pass

    async def _respond(self, kind: str) -> Any:
        self.calls.append((kind, asyncio.get_running_loop().time()))
        await asyncio.sleep(self._delay_s)
        responses = self._responses[kind]
        response = responses.pop(0) if len(responses) > 1 else responses[0]
        if isinstance(response, Exception):
            raise response
        return response

    def times(self, kind: str) -> list[float]:
        return [round(at, 3) for each, at in self.calls if each == kind]

    def run(self, action: Any) -> object:
        async def main() -> object:
            return await action(Writer(self, self, self.counters))

        return virtual.run(main())

    def write(self, *, ends_at: float = 60.0) -> object:
        request = Request("dc2", "write", 1, b"id", True, 0.0)
        return self.run(lambda writer: writer.write(request, ends_at))


@pytest.mark.parametrize(("ends_at", "attempts"), [(60, ATTEMPTS_MAX), (2.5 * RETRY_S, 4), (0, 2)])
def test_voided_write_is_repeated_at_once_and_then_paced_until_a_limit(ends_at, attempts):
    servers = Servers(write=[VOID])
    with pytest.raises(UnreachableError):
        servers.write(ends_at=ends_at)
    assert servers.times("write") == [0, *(n * RETRY_S for n in range(attempts - 1))]
    assert min(servers.timeouts_s) >= STEP_S_MIN


@pytest.mark.parametrize(("ends_at", "asked"), [(60, ["a", "b"]), (1, ["a"])])
def test_search_for_a_route_skips_dead_servers_until_the_deadline(ends_at, asked):
    servers = Servers(route=[TIMEOUT], delay_s=2)
    with pytest.raises(UnreachableError):
        servers.write(ends_at=ends_at)
    assert servers.noted_down == asked


@pytest.mark.parametrize(
    ("is_client", "error", "down"),
    [
        (False, STOPPED, ["a"]),
        (False, OVERLOADED, ["a"]),
        (False, VOID, []),
        # A local server passes on the remote datacenter's error.
        (True, OVERLOADED, []),
    ],
)
def test_write_without_effect_is_sent_again_and_a_failing_server_is_avoided(is_client, error, down):
    servers = Servers(is_client=is_client, write=[error, "done"])
    assert servers.write() == "done"
    assert (servers.noted_down, servers.times("outcome")) == (down, [])


@pytest.mark.parametrize(("error", "down"), [(CLOSED, ["a"]), (TIMEOUT, [])])
def test_server_is_avoided_after_a_lost_connection_but_not_after_a_slow_write(error, down):
    servers = Servers(write=[error], outcome=[Outcome("done")])
    assert (servers.write(), servers.noted_down) == ("done", down)


def test_outcome_is_requested_for_a_minimum_time_even_after_the_deadline():
    servers = Servers(write=[TIMEOUT], outcome=[OVERLOADED])
    with pytest.raises(OutcomeUnknownError):
        servers.write(ends_at=0)
    assert servers.times("outcome") == [n * RETRY_S for n in range(round(STEP_S_MIN / RETRY_S))]
    assert (servers.counters["not_settled"], servers.times("write")) == (1, [0])


def test_stopped_local_server_does_not_end_the_search_for_the_outcome():
    servers = Servers(is_client=True, write=[CLOSED], outcome=[STOPPED, Outcome("done")])
    assert servers.write() == "done"


@pytest.mark.parametrize(("host", "asked"), [("a", 1), ("not a server of dc2", 0)])
def test_forwarded_query_fails_unless_a_known_server_responds(host, asked):
    servers = Servers(outcome=[TIMEOUT])
    query = OutcomeQuery("dc2", b"id", TICKET, (host, 1))
    with pytest.raises(UnreachableError):
        servers.run(lambda writer: writer.forward_query(query, 1.0))
    assert len(servers.calls) == asked


@pytest.mark.parametrize(("is_listening", "asked"), [(False, 1), (None, 2)])
def test_search_for_the_outcome_ends_once_the_remote_server_cannot_know_it(is_listening, asked):
    refused = RpcRefusedError("refused", is_listening=is_listening)
    servers = Servers(write=[CLOSED], outcome=[refused, RpcError(ErrorCode.FORGOTTEN, "")])
    with pytest.raises(OutcomeUnknownError):
        servers.write(ends_at=60)
    assert servers.timeouts_s == [60, *(60 - n * RETRY_S for n in range(asked))]
