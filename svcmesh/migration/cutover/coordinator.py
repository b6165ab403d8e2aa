"""Moves the store, on the server that leads ours; another leader gives up what it has begun."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final
from uuid import uuid4

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.migration.cutover.hosts import AGAIN_S, say_moved
from svcmesh.migration.cutover.preflight import consul_servers
from svcmesh.migration.cutover.request import (
    BACK,
    CutoverContext,
    CutoverRequest,
    CutoverStatus,
    Group,
)
from svcmesh.migration.cutover.rollback import BACK_ALREADY, StoreRollback
from svcmesh.migration.cutover.rollback_transfer import RollbackTransfer
from svcmesh.migration.cutover.to_svcmesh import MOVED_ALREADY, StoreCutover
from svcmesh.store.cutover import attempt
from svcmesh.store.cutover.driver import give_up_others
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state.cutover_component import CutoverPhase

SELDOM_S: Final = 60.0
"""A Consul server that goes on although our store counts may have nobody who would end it."""
KEPT: Final = 20
"""Reports that can be asked for."""


class CutoverCoordinator:
    """On every server; works on the one that leads."""

    def __init__(self, agent: CutoverContext) -> None:
        self._agent = agent
        self._tasks = BackgroundTasks()
        self._is_holding = asyncio.Event()
        """While an attempt of ours runs."""
        self._reports: BoundedDict[str, CutoverStatus] = BoundedDict(KEPT)
        self._current: CutoverStatus | None = None
        self.offering = RollbackTransfer()
        """What the hosts of Consul's servers get on the way back."""

    def start(self) -> None:
        """Give up what a leader before has left, or bring it to its end."""
        self._tasks.spawn(give_up_others(Group(self._agent), self._is_holding))
        self._tasks.spawn(self._end_consul())

    async def _end_consul(self) -> None:
        """While our store counts, have Consul's servers ended: they may still take writes.

        Whoever has moved the store says so as well, but may not live to do it.
        """
        pause_s = AGAIN_S
        while True:
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, SELDOM_S)
            try:
                has_moved = Group(self._agent).said().phase is CutoverPhase.SVCMESH
            except NoLeaderError:
                has_moved = False
            if has_moved and consul_servers(self._agent.members()):
                say_moved(self._agent.events)
            else:
                pause_s = AGAIN_S

    async def close(self) -> None:
        """End; an attempt that is under way is given up by the next leader."""
        await self._tasks.end()
        self.offering.close()

    @property
    def _node(self) -> str:
        return self._agent.config().node_name

    @property
    def leads(self) -> bool:
        """Whether we are the leader."""
        return self._agent.server.consensus.is_leader

    def begin(self, order: CutoverRequest) -> CutoverStatus:
        """Begin, as the leader.

        Raises:
            SvcmeshError: We do not lead, or another attempt runs.
        """
        return self._begin(CutoverStatus(), partial(self._move, order))

    def begin_return(self, order: CutoverRequest) -> CutoverStatus:
        """Begin the way back, for who may read and write everything here; raises as `begin`."""
        back = StoreRollback(self._agent, self.offering, order, self._is_holding)
        if self.leads and not (order.is_dry or order.is_undone):
            back.hand_over()
        return self._begin(CutoverStatus(f"{BACK}{uuid4()}"), back.run)

    def _begin(
        self, report: CutoverStatus, work: Callable[[CutoverStatus], Awaitable[None]]
    ) -> CutoverStatus:
        if not self.leads:
            raise NoLeaderError
        if self._current is not None and not self._current.is_over:
            raise SvcmeshError("the store is being moved already")
        self._current = report
        self._reports[report.id] = report
        self._tasks.spawn(self._run(work, report))
        return report

    def find(self, report_id: str) -> CutoverStatus:
        """One that was begun here, or by the leader before.

        Raises:
            NoLeaderError: We do not lead, and do not know it.
        """
        if report_id in self._reports:
            return self._reports[report_id]
        report = CutoverStatus(report_id, is_over=True, is_inherited=True)
        match Group(self._agent).said().phase, report_id.startswith(BACK):
            case CutoverPhase.SVCMESH, False:
                report.lines.append(MOVED_ALREADY)
            case CutoverPhase.RETURNED, True:
                report.lines.append(BACK_ALREADY)
            case _, is_back:
                report.failure = (attempt.BACK if is_back else attempt.THERE).lost
        return report

    async def _run(
        self, work: Callable[[CutoverStatus], Awaitable[None]], report: CutoverStatus
    ) -> None:
        try:
            await work(report)
        except SvcmeshError as error:
            report.failure = str(error)
        except OSError as error:  # such as a disk without room for what is copied
            report.failure = f"{self._node} cannot do it: {error.strerror or error}"
        except Exception:  # said to whoever waits, and logged where our tasks end
            report.failure = f"it failed for a fault of svcmesh's: the log of {self._node} has it"
            raise
        finally:
            report.end()

    async def _move(self, order: CutoverRequest, report: CutoverStatus) -> None:
        consul = self._agent.consul(order.token)
        try:
            await StoreCutover(self._agent, consul, order, report, self._is_holding).run()
        finally:
            consul.close()
