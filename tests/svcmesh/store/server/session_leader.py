"""A leader that expires sessions."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.catalog.view.rows import NodeRow
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.session_expiry import SessionHealthChecker, SessionInvalidator
from svcmesh.store.state import Session, encode_command
from svcmesh.store.state.commands import AnyCommand, SessionCreate
from svcmesh.store.state.machine import StoreState


@dataclass
class Checked:
    """A minimal catalog node for `SessionHealthChecker`, with check IDs and statuses."""

    statuses: dict[str, str] = field(default_factory=dict)
    is_own: bool = True

    def statuses_of(self, check_ids: tuple[str, ...]) -> dict[str, str]:
        return {one: self.statuses[one] for one in check_ids if one in self.statuses}


class Leader:
    """A fake single-server leader with a test-controlled clock."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.is_leader, self.raft = True, SimpleNamespace(term=1)
        self.store = StoreState()
        self.nodes: dict[str, Checked] = {}
        self.catalog_index = 1
        self.meanwhile: Callable[[], Awaitable[None]] | None = None
        """Called after an invalidation is decided and before it is applied."""
        self.now, self.silent_s = 1000.0, 0.0
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(loop, "time", lambda: self.now)
        self.invalidator = SessionInvalidator(
            cast("Consensus", self),
            self.store,
            health_checker=SessionHealthChecker(
                lambda name: cast("NodeRow | None", self.nodes.get(name)),
                self._stamp,
                lambda _: self.silent_s,
            ),
            catalog_index=lambda: self.catalog_index,
            propose=self._propose,
            catalog_synced=self._sync_catalog,
        )
        self.on_other_servers: dict[str, Checked] = {}

    async def _sync_catalog(self) -> None:
        self.nodes |= self.on_other_servers

    def _stamp(self, _: str) -> int:
        return self.catalog_index

    async def _propose(self, command: AnyCommand) -> object:
        if self.meanwhile is not None:
            await self.meanwhile()
        if not self.is_leader:
            raise NoLeaderError
        return self._apply(command)

    def _apply(self, command: AnyCommand) -> object:
        return self.store.apply(self.store.index + 1, encode_command(command, wall_ms=0))

    def create(self, id_: str, *, ttl: str = "", checks: tuple[str, ...] = ()) -> None:
        session = Session(id_, "", "n1", checks, (), 0, "release", ttl)
        self._apply(SessionCreate(session))
        self.invalidator.handle_created(id_)

    async def scan(self) -> None:
        """Run one scan of the session invalidator."""
        running = asyncio.create_task(self.invalidator.run())
        for _ in range(20):
            await asyncio.sleep(0)
        running.cancel()

    @property
    def ids(self) -> set[str]:
        return {session.id for session in self.store.sessions.all()}


def run(scenario: Coroutine[Any, Any, None]) -> None:
    asyncio.run(scenario)
