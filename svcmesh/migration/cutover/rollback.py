"""Consul's store counts again: one order, from what is missing to where its servers may start.

| | |
| --- | --- |
| all let requests wait, and our store closes itself | `store/cutover/` |
| everything but the keys of before is put together as a state of Consul's ... | `export.py` |
| ... and put onto the disks of its servers, which do not run | `rollback_transfer.py` |
| our log says that Consul's store counts | from here on they start |

So no program that asks one of them meets a state of before. What it writes from its first moment on
counts, as nobody writes here any more.
"""

import asyncio
import logging
import time
from typing import Final

from gossip.serf.events import MemberStatus
from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.consul_rpc import have_vote
from svcmesh.migration.cutover.consul import ConsulError
from svcmesh.migration.cutover.export import ExportedState, KeysAhead, compose, compose_keys
from svcmesh.migration.cutover.preflight import guests_of, missing_to_return, unknown
from svcmesh.migration.cutover.request import CutoverContext, CutoverRequest, CutoverStatus, Group
from svcmesh.migration.cutover.rollback_records import RollbackRecords
from svcmesh.migration.cutover.rollback_transfer import RollbackState, RollbackTransfer
from svcmesh.raft.types import ServerId
from svcmesh.store.cutover.attempt import BACK, PROGRESS_S, Attempt, Step
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state import CommandKind
from svcmesh.store.state.cutover_component import CutoverComponent, CutoverPhase
from svcmesh.store.state.mesh_component import MeshComponent

logger = logging.getLogger("store")

BACK_ALREADY: Final = "Consul's store counts"
STARTS_S: Final = 30.0
"""So long Consul's servers may take to start."""
LOOK_S: Final = 0.05
SLOWLY: Final = 5_000_000
"""So many bytes a second reach all hosts in any case."""
MESH_CHANGED: Final = (
    "the service mesh was changed since the store had moved, and Consul's servers get intentions, "
    "config entries and authority of before: say -yes, and make these changes again afterwards"
)


class StoreRollback:
    """One attempt to give the store back to Consul's servers."""

    def __init__(
        self,
        agent: CutoverContext,
        offering: RollbackTransfer,
        order: CutoverRequest,
        is_holding: asyncio.Event,
    ) -> None:
        """`is_holding` is set while it runs, so that nobody gives it up."""
        self._agent, self._offering, self._order = agent, offering, order
        self._is_holding = is_holding
        self._group = Group(agent)
        self._counting = agent.server.state.part(CutoverComponent)
        self._left = RollbackRecords(0, (), ())
        self._ahead, self._came = KeysAhead(), time.time_ns() // 1_000_000
        """Keys that come before requests wait, and by which edition."""
        self._to: list[str] = []
        """The nodes of Consul's servers."""
        self._time = asyncio.get_running_loop().time

    async def run(self, report: CutoverStatus) -> None:
        """Do it.

        Raises:
            SvcmeshError: Why the store is where it was.
        """
        if self._order.is_undone:
            await self._undo(report)
            return
        if self._group.said().phase is not CutoverPhase.SVCMESH:
            report.say(BACK_ALREADY)
            return
        self._left = RollbackRecords.unpack(self._counting.left)
        self._to = [one.node for one in self._left.voters if one.node not in self._order.without]
        await self._offering.wait_for(self._to)
        if missing := self._missing():
            raise SvcmeshError("the store cannot go back yet\n" + "\n".join(missing))
        began_at = self._time()
        keys, read_at = await compose_keys(self._agent, self._ahead), self._time()
        rest = await self._compose()
        rest.file.close()
        took_s, size_bytes = self._time() - read_at, keys.size_bytes + rest.size_bytes
        report.say(
            f"Read everything in {self._time() - began_at:.1f} s: {size_bytes / 1e6:.1f} MB for "
            f"{', '.join(self._to)}"
        )
        if self._order.is_dry:
            keys.file.close()
            report.say(
                f"The store can go back. Requests would wait for some {took_s + 1:.0f} s, and "
                "until Consul's servers have started and elected a leader"
            )
            return
        patience_s = max(PROGRESS_S, 4 * took_s + size_bytes / SLOWLY)
        await self._take_votes()
        try:
            async with asyncio.timeout(patience_s):
                await self._offering.bring(
                    keys, RollbackState(self._came, keys.size_bytes), self._to
                )
            # The rest is read again, and each host puts both together.
            await self._switch(patience_s)
        except TimeoutError:
            late = f"{BACK.words[Step.READ]} took more than {patience_s:.0f} s"
            raise SvcmeshError(f"{late}. {BACK.stays}") from None
        finally:
            self._offering.close()
        report.say("Consul's store counts again. Requests wait until its servers have a leader")
        # Our host may be one of those that go back now.
        report.end()
        await self._have_elected()

    def hand_over(self) -> None:
        """Have one of our servers lead that stays, if there is one.

        Raises:
            NoLeaderError: It leads from now on.
        """
        if self._counting.phase is CutoverPhase.SVCMESH:
            consensus, (going, staying) = self._agent.server.consensus, self._votes()
            if consensus.id in going and any(map(consensus.transfer, staying)):
                raise NoLeaderError

    def _votes(self) -> tuple[set[ServerId], list[ServerId]]:
        """Which of our servers go back with Consul's, and who votes without them."""
        without, left = self._order.without, RollbackRecords.unpack(self._counting.left)
        going = {ServerId(one.id) for one in left.voters if one.node not in without}
        members, voters = self._agent.members(), self._agent.server.consensus.raft.members.voters
        alive = {one.tags.get("id") for one in members if one.status is MemberStatus.ALIVE}
        return going, [one for one in voters if one in alive and one not in going]

    async def _take_votes(self) -> None:
        """Have our servers that stay go on alone: a majority may be on hosts that go back."""
        going, staying = self._votes()
        if staying:
            try:
                async with asyncio.timeout(PROGRESS_S):
                    await self._agent.server.group.take_votes(going)
            except TimeoutError:
                raise SvcmeshError(f"svcmesh's servers did not agree. {BACK.stays}") from None

    async def _undo(self, report: CutoverStatus) -> None:
        """Go on with what was closed here, which nobody else has gone on with."""
        said, consul = self._group.said(), self._agent.consul(self._order.token)
        if said.phase is not CutoverPhase.RETURNED:
            raise SvcmeshError("the store has not gone back to Consul: there is nothing to undo")
        try:
            if await consul.has_leader():
                raise SvcmeshError(
                    "Consul's servers have a leader, and what was written there since would be "
                    "lost: move the store without -force"
                )
        except ConsulError as error:
            if not self._order.is_sure:
                raise SvcmeshError(
                    f"Consul's servers may have a leader: {error}. Is its host off? Then say -yes"
                ) from error
        finally:
            consul.close()
        await self._group.say(CutoverPhase.SVCMESH, seen=said)
        report.say("svcmesh's store counts again, as it was")

    async def _compose(self) -> ExportedState:
        return await compose(self._agent, self._left, self._order.token, self._ahead)

    async def _have_elected(self) -> None:
        """Have Consul's servers elect a leader as soon as all are there.

        By themselves they wait for one before: by default, for 5 to 10 s.
        """
        agent, consul = self._agent, self._agent.consul("")
        voter = next(one for one in self._left.voters if one.node in self._to)
        try:
            async with asyncio.timeout(STARTS_S):
                while (found := await consul.leaders()).count(False) < len(self._to):
                    if True in found:
                        return
                    await asyncio.sleep(LOOK_S)
            await have_vote(voter.address, agent.call_rules(), agent.config().datacenter)
        except (OSError, TimeoutError, SvcmeshError) as error:
            logger.info("Consul's servers elect a leader when they have missed one: %s", error)
        finally:
            consul.close()

    def _missing(self) -> list[str]:
        members, state = self._agent.members(), self._agent.server.state
        without, waiting = self._order.without, self._offering.waiting
        nodes = [one.node for one in self._left.voters] + [one.name for one in members]
        missing = [*self._agent.server.group.apart, *unknown(without, nodes)]
        missing += missing_to_return(members, without, self._to, waiting)
        if state.part(MeshComponent).index > state.moved_index and not self._order.is_sure:
            missing.append(MESH_CHANGED)
        return missing

    async def _switch(self, patience_s: float) -> None:
        guests = guests_of(self._agent.members(), self._order.without)
        attempt = Attempt(
            guests, self._group.said(), now=self._time(), way=BACK, patience_s=patience_s
        )
        await self._group.switch(attempt, self, self._is_holding)

    # -- as `Stores` of `holding.py` ------------------------------------------------------------

    async def take_over(self, *, seen: CutoverState) -> None:
        """Have Consul's store count."""
        await self._group.say(CutoverPhase.RETURNED, seen=seen)

    async def close(self) -> None:
        """Take no writes any more, whoever sends them."""
        await self._group.do(CommandKind.COUNTS_CLOSE, [self._counting.edition])

    async def read_last(self) -> None:
        """Have everything on the disks of Consul's servers."""
        rest, left = await self._compose(), self._left
        voters = tuple(one for one in left.voters if one.node in self._to)
        about = self._counting.edition, rest.size_bytes, rest.index, left.term, voters
        await self._offering.bring(rest, RollbackState(*about, self._came, rest.gone), self._to)
