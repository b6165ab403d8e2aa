"""Deletion of session-bound prepared queries when their session is invalidated."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, cast

import pytest

from svcmesh.agent import session_bound
from svcmesh.agent.session_bound import BoundQueries
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.view.view import CatalogView
from svcmesh.store.results import NoLeaderError, ReadResult
from svcmesh.store.state import Session, encode_command
from svcmesh.store.state.commands import AnyCommand, SessionCreate, SessionDestroy
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.reads import SessionGet
from tests.svcmesh.api.fakes import FakeRecords
from tests.svcmesh.queries.records import query_record

SESSION = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"


@dataclass
class FakeConsensus:
    is_leader: bool = True


@dataclass
class FakeService:
    """A fake server. `knows` has the sessions that are committed but not yet applied locally."""

    state: StoreState = field(default_factory=StoreState)
    consensus: FakeConsensus = field(default_factory=FakeConsensus)
    knows: set[str] = field(default_factory=set)
    failure: Exception | None = None

    async def query(self, query: SessionGet) -> ReadResult:
        session_id = query.session_id
        if self.failure is not None:
            raise self.failure
        has = session_id in self.knows or self.state.sessions.get(session_id) is not None
        return ReadResult(1, [session_id] if has else None)

    def apply(self, command: AnyCommand) -> None:
        index = self.state.index + 1
        verdict, value = self.state.apply(index, encode_command(command, wall_ms=index))
        assert verdict != "error", value

    def begin_session(self) -> None:
        session = Session(SESSION, "", "n1", (), (), 0, "release", "")
        self.apply(SessionCreate(session))

    def end_session(self) -> None:
        self.apply(SessionDestroy(SESSION, True))


def run(work: Callable[[FakeService, FakeRecords], Awaitable[None]]) -> None:
    async def scenario() -> None:
        view = CatalogView(local_node_id=NodeId("a"), datacenter="dc1", index_start=1)
        service, records = FakeService(), FakeRecords(view)
        bound = BoundQueries(view, records, cast(Any, service), server=cast(Any, service))
        task = asyncio.create_task(bound.run())
        await asyncio.sleep(0)
        try:
            await work(service, records)
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    asyncio.run(scenario())


@pytest.fixture(autouse=True)
def _scan_continuously(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_bound, "SCAN_INTERVAL_S", 0.0)


async def run_scans(count: int = 20) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


def names(records: FakeRecords) -> list[str]:
    return [row.record.name for row in records.view.queries]


def test_destroying_a_session_immediately_deletes_only_its_queries() -> None:
    async def work(service: FakeService, records: FakeRecords) -> None:
        service.begin_session()
        records.put_external("", query_record("bound", number=1, session=SESSION))
        records.put_external("", query_record("free", number=2))
        service.end_session()
        assert names(records) == ["free"]

    run(work)


def test_query_is_deleted_only_once_the_server_is_leader() -> None:
    async def work(service: FakeService, records: FakeRecords) -> None:
        service.consensus.is_leader = False
        service.begin_session()
        records.put_external("", query_record("bound", session=SESSION))
        service.end_session()
        await run_scans()
        assert names(records) == ["bound"]
        service.consensus.is_leader = True
        await run_scans()
        assert names(records) == []

    run(work)


def test_query_is_kept_if_its_session_is_not_yet_applied_locally() -> None:
    async def work(service: FakeService, records: FakeRecords) -> None:
        service.knows.add(SESSION)
        records.put_external("", query_record("bound", session=SESSION))
        await run_scans()
        assert names(records) == ["bound"]
        service.knows.clear()
        await run_scans()
        assert names(records) == []

    run(work)


def test_queries_are_kept_without_a_quorum() -> None:
    async def work(service: FakeService, records: FakeRecords) -> None:
        service.failure = NoLeaderError()
        records.put_external("", query_record("bound", session=SESSION))
        await run_scans()
        assert names(records) == ["bound"]
        service.failure = None
        await run_scans()
        assert names(records) == []

    run(work)
