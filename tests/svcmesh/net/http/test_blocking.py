"""Blocking queries share one response, which is written to each of them once, in time slices."""

import asyncio
import gc
import socket
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from itertools import pairwise

import pytest

from svcmesh.catalog.records import NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.catalog.view.topics import Topic, service_topic
from svcmesh.net.http.blocking import SLICE_S, WAKE_BATCH, BlockingQueries, Waiter
from svcmesh.net.http.cache import CachedResponse, QueryKey
from svcmesh.net.http.connection import Connection
from svcmesh.net.http.messages import HandlerResult, Request, Response
from tests.support.garbage import track_new_objects
from tests.support.patience import until
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.net.http.direct_responses import Client
from tests.svcmesh.net.http.wire import Wire, head_lines, run

WEB = ("/v1/health/service/web", False)


def ready(index: int, body: bytes) -> CachedResponse:
    return CachedResponse((), index, Response(body))


RESUMED = Response(b"went on")
"""The result of a query that was resumed instead of receiving the shared response."""


class Query(Waiter):
    __slots__ = ("queries",)

    queries: Queries

    def resume(self) -> None:
        if self.queries.builds:
            self.queries.ready = ready(self.queries.agent.view.index, b"news")
        self.resolve(RESUMED)


class Queries:
    """Blocking queries on a real catalog view, with a cached response that the test controls."""

    def __init__(self) -> None:
        self.agent = FakeAgent()
        self.agent.change(ExternalNode("e"), NodeRecord(name="e", address="a", datacenter="dc1"))
        self.ready: CachedResponse | None = None
        self.builds = False
        """Whether a resumed query builds the shared response."""
        self.waiting = BlockingQueries(self.agent.view, self._ready_for)

    def _ready_for(self, question: QueryKey) -> CachedResponse | None:
        return self.ready if question == WEB else None

    def change(self, service: str = "web") -> int:
        self.agent.change(ExternalNode("e"), ServiceRecord(id=service, name=service, port=1))
        return self.agent.view.index

    def arrive(
        self,
        line: Client | None,
        *,
        question: QueryKey = WEB,
        service: str = "web",
        wait_s: float = 30,
    ) -> Query:
        """Start a blocking query. A client of None means a request without a connection."""
        query = Query(
            line.request if line else Request("GET", "", {}),
            question,
            (service_topic(service),),
            self.agent.view.index,
            asyncio.get_running_loop().time() + wait_s,
        )
        query.queries = self
        self.waiting.add(query)
        return query


async def outcomes(queries: Iterable[Query]) -> list[HandlerResult]:
    return [await query for query in queries]


def with_queries(scenario: Callable[[Queries], Coroutine[None, None, None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60):
            await scenario(Queries())

    asyncio.run(main())


def test_one_query_builds_the_response_and_the_others_share_it() -> None:
    async def scenario(queries: Queries) -> None:
        queries.builds = True
        clients = [Client() for _ in range(300)]
        waiting = [queries.arrive(client) for client in clients]
        queries.change()
        assert await outcomes(waiting) == [RESUMED, *[None] * 299]
        assert [client.got for client in clients] == [[], *[[b"news"]] * 299]

    with_queries(scenario)


def test_query_for_a_different_service_keeps_waiting() -> None:
    async def scenario(queries: Queries) -> None:
        web, db = Client(), Client()
        waits = queries.arrive(web)
        waits_on = queries.arrive(db, question=("/v1/health/service/db", False), service="db")
        queries.change("web")
        assert await waits is RESUMED
        assert waits_on.group is not None

    with_queries(scenario)


def test_cached_response_with_an_old_index_is_not_sent() -> None:
    async def scenario(queries: Queries) -> None:
        client = Client()
        waiting = queries.arrive(client)
        queries.ready = ready(queries.agent.view.index, b"known")
        queries.change()
        assert await waiting is RESUMED
        assert client.got == []

    with_queries(scenario)


def test_query_with_an_unwritable_connection_is_resumed() -> None:
    async def scenario(queries: Queries) -> None:
        waiting = [queries.arrive(line) for line in (Client(reads=False), None, Client())]
        queries.ready = ready(queries.change(), b"news")
        assert await outcomes(waiting) == [RESUMED, RESUMED, None]

    with_queries(scenario)


def test_all_queries_are_resumed_without_a_cached_response() -> None:
    async def scenario(queries: Queries) -> None:
        waiting = [queries.arrive(Client()) for _ in range(3)]
        queries.change()
        assert await outcomes(waiting) == [RESUMED] * 3

    with_queries(scenario)


def test_query_is_resumed_at_its_deadline_and_not_before() -> None:
    async def scenario(queries: Queries) -> None:
        began_at = asyncio.get_running_loop().time()
        assert await queries.arrive(Client(), wait_s=0.05) is RESUMED
        assert asyncio.get_running_loop().time() - began_at >= 0.05

    with_queries(scenario)


@pytest.mark.parametrize("ends", ["answered", "cancelled"])
def test_finished_query_leaves_no_reference_cycle(ends: str) -> None:
    async def scenario(queries: Queries) -> None:
        gc.collect()
        for number in range(20):
            waiting = queries.arrive(None, service=str(number))
            if ends == "answered":
                queries.change(str(number))
                await waiting
            else:
                waiting.cancel()
        del waiting
        assert gc.collect() == 0

    with_queries(scenario)


def test_canceled_first_query_does_not_block_the_others() -> None:
    async def scenario(queries: Queries) -> None:
        gone, other = queries.arrive(Client()), queries.arrive(Client())
        queries.change()
        gone.cancel()
        assert await other is RESUMED

    with_queries(scenario)


def test_many_responses_are_written_in_time_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    # A clock that advances by a millisecond on each reading.
    readings = iter(number / 1000 for number in range(10**6))
    monkeypatch.setattr("svcmesh.net.http.blocking.perf_counter", readings.__next__)

    async def scenario(queries: Queries) -> None:
        clients = [Client() for _ in range(100)]
        waiting = [queries.arrive(client) for client in clients]
        queries.ready = ready(queries.change(), b"news")
        answered_by_turn = [0]
        while answered_by_turn[-1] < len(clients):
            await asyncio.sleep(0)
            answered_by_turn.append(sum(bool(client.got) for client in clients))
        steps = [later - now for now, later in pairwise(answered_by_turn)]
        assert max(steps) <= 1 + SLICE_S * 1000
        assert await outcomes(waiting) == [None] * len(clients)

    with_queries(scenario)


def test_waiting_tasks_are_woken_in_batches() -> None:
    async def scenario(queries: Queries) -> None:
        topics: tuple[Topic, ...] = (service_topic("web"),)

        def watch(on_change: Callable[[], None]) -> Callable[[], object]:
            view = queries.agent.view
            return partial(view.cancel_watch, view.watch(topics, on_change))

        deadline_at = asyncio.get_running_loop().time() + 30
        waiting = [
            asyncio.create_task(queries.waiting.next_call(watch, deadline_at))
            for _ in range(4 * WAKE_BATCH)
        ]
        await asyncio.sleep(0)
        queries.change()
        woken_by_turn = [0]
        while woken_by_turn[-1] < len(waiting):
            await asyncio.sleep(0)
            woken_by_turn.append(sum(task.done() for task in waiting))
        assert max(later - now for now, later in pairwise(woken_by_turn)) == WAKE_BATCH
        assert all(task.result() for task in waiting)

    with_queries(scenario)


def test_close_resumes_all_queries() -> None:
    async def scenario(queries: Queries) -> None:
        waiting = [queries.arrive(Client()) for _ in range(3)]
        queries.waiting.close()
        assert await outcomes(waiting) == [RESUMED] * 3

    with_queries(scenario)


def test_queries_do_not_block_after_close() -> None:
    async def scenario(queries: Queries) -> None:
        queries.waiting.close()
        ends_at = asyncio.get_running_loop().time() + 3600
        assert not await queries.waiting.next_call(lambda _: lambda: None, ends_at)

    with_queries(scenario)


PLAIN = b"GET /v1/catalog/service/web HTTP/1.1\r\nHost: localhost\r\n\r\n"


def blocking(index: bytes) -> bytes:
    return (
        b"GET /v1/catalog/service/web?index=%s&wait=30s HTTP/1.1\r\nHost: localhost\r\n\r\n" % index
    )


def index_of(head: bytes) -> bytes:
    lines = head.split(b"\r\n")
    return next(line[16:] for line in lines if line.startswith(b"X-Consul-Index: "))


def test_connection_stays_usable_after_a_shared_response() -> None:
    async def scenario(wire: Wire) -> None:
        head, _ = await wire.exchange(PLAIN)
        builder = await wire.second()
        for number in range(5):
            for each in (builder, wire):
                each.writer.write(blocking(index_of(head)))
                await each.other_connection_has_been_served()
            wire.register(f"more{number}")
            (built_head, built), (head, body) = await builder.read(), await wire.read()
            assert head_lines(head) == head_lines(built_head)
            assert body == built
            assert b"more%d" % number in body
        # The next request is served whether or not the previous request's task has finished.
        assert (await wire.exchange(PLAIN))[1] == body
        assert (await wire.exchange(b"GET /v1/status/peers HTTP/1.1\r\nHost: localhost\r\n\r\n"))[
            1
        ] == b"[]"
        builder.writer.close()

    run(scenario)


@pytest.mark.parametrize("waits", [False, True])
def test_closed_connection_leaves_no_reference_cycle(waits: bool) -> None:
    async def scenario(wire: Wire) -> None:
        head, _ = await wire.exchange(PLAIN)
        with track_new_objects(Connection, Request, Waiter, type(wire.writer.transport)) as left:
            with socket.create_connection(wire.place) as client:
                client.setblocking(False)
                client.sendall(blocking(index_of(head)) if waits else PLAIN)
                if waits:
                    await until(lambda: any(isinstance(thing, Waiter) for thing in left()))
                else:
                    assert await asyncio.get_running_loop().sock_recv(client, 9999)
                assert left()
            await until(lambda: not left())

    run(scenario)
