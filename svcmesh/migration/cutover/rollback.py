"""The store rollback from svcmesh to Consul, from the preflight checks to the Consul election.

1. The KV entries are sent ahead while svcmesh keeps serving.
2. All agents pause requests, and svcmesh's store stops accepting writes (`svcmesh.store.cutover`).
3. Everything else is exported in Consul's snapshot format (`export.py`).
4. The export is written to the disks of the stopped Consul servers (`rollback_transfer.py`).
5. The Raft log records that Consul's store is authoritative, and only then do those servers start.

No client can therefore read outdated state from a Consul server. Every write that Consul accepts is
valid, because svcmesh no longer accepts any.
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

BACK_ALREADY: Final = "Consul's store is already authoritative"
STARTS_S: Final = 30.0
"""How long to wait for the Consul servers to start before giving up on an early election."""
LOOK_S: Final = 0.05
SLOWLY: Final = 5_000_000
"""A pessimistic transfer rate to the hosts, used to compute the timeout."""
MESH_CHANGED: Final = (
    "the service mesh has changed since the cutover, and a rollback restores Consul's earlier "
    "intentions, config entries and CA: pass -yes, then repeat those changes in Consul"
)


class StoreRollback:
    """One attempt to roll the store back to the Consul servers."""

    def __init__(
        self,
        agent: CutoverContext,
        offering: RollbackTransfer,
        order: CutoverRequest,
        is_holding: asyncio.Event,
    ) -> None:
        """`attempt_running` is set during the switchover, so that it is not aborted."""
        self._agent, self._offering, self._order = agent, offering, order
        self._is_holding = is_holding
        self._group = Group(agent)
        self._counting = agent.server.state.part(CutoverComponent)
        self._left = RollbackRecords(0, (), ())
        self._ahead, self._came = KeysAhead(), time.time_ns() // 1_000_000
        """The KV entries sent before requests are paused, and the version that identifies them."""
        self._to: list[str] = []
        """The nodes on which Consul servers will start."""
        self._time = asyncio.get_running_loop().time

    async def run(self, report: CutoverStatus) -> None:
        """Run the rollback, dry run or undo that was requested, writing progress to `report`.

        Raises:
            SvcmeshError: A precondition is not met, or the attempt failed.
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
            raise SvcmeshError("the store cannot be rolled back yet\n" + "\n".join(missing))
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
                f"The store can be rolled back. Requests would pause for about {took_s + 1:.0f} s, "
                "plus the time for the Consul servers to start and elect a leader"
            )
            return
        patience_s = max(PROGRESS_S, 4 * took_s + size_bytes / SLOWLY)
        await self._take_votes()
        try:
            async with asyncio.timeout(patience_s):
                await self._offering.bring(
                    keys, RollbackState(self._came, keys.size_bytes), self._to
                )
            # The remaining data is exported again, and each host merges the two parts.
            await self._switch(patience_s)
        except TimeoutError:
            late = f"{BACK.words[Step.READ]} took more than {patience_s:.0f} s"
            raise SvcmeshError(f"{late}. {BACK.stays}") from None
        finally:
            self._offering.close()
        report.say("The store was rolled back. Requests are paused until Consul has a leader")
        # Finish the report now, because this host may be among those that are rolled back.
        report.end()
        await self._have_elected()

    def hand_over(self) -> None:
        """If this server's host will be rolled back, transfer leadership to a server that stays.

        Raises:
            NoLeaderError: A transfer has started, so the request must be retried on the new leader.
        """
        if self._counting.phase is CutoverPhase.SVCMESH:
            consensus, (going, staying) = self._agent.server.consensus, self._votes()
            if consensus.id in going and any(map(consensus.transfer, staying)):
                raise NoLeaderError

    def _votes(self) -> tuple[set[ServerId], list[ServerId]]:
        """Return the IDs of the servers being rolled back, and the alive voters that remain."""
        without, left = self._order.without, RollbackRecords.unpack(self._counting.left)
        going = {ServerId(one.id) for one in left.voters if one.node not in without}
        members, voters = self._agent.members(), self._agent.server.consensus.raft.members.voters
        alive = {one.tags.get("id") for one in members if one.status is MemberStatus.ALIVE}
        return going, [one for one in voters if one in alive and one not in going]

    async def _take_votes(self) -> None:
        """Remove the votes of the servers being rolled back, so that the rest keep a quorum."""
        going, staying = self._votes()
        if staying:
            try:
                async with asyncio.timeout(PROGRESS_S):
                    await self._agent.server.group.take_votes(going)
            except TimeoutError:
                raise SvcmeshError(f"timed out changing the svcmesh voters. {BACK.stays}") from None

    async def _undo(self, report: CutoverStatus) -> None:
        """Make svcmesh's store authoritative again if Consul has no leader after a rollback."""
        said, consul = self._group.said(), self._agent.consul(self._order.token)
        if said.phase is not CutoverPhase.RETURNED:
            raise SvcmeshError("the store has not been rolled back: there is nothing to undo")
        try:
            if await consul.has_leader():
                raise SvcmeshError(
                    "the Consul servers have a leader, so writes made since the rollback would be "
                    "lost: run the cutover without -force"
                )
        except ConsulError as error:
            if not self._order.is_sure:
                raise SvcmeshError(
                    f"the Consul servers may have a leader: {error}. If that host is off, pass -yes"
                ) from error
        finally:
            consul.close()
        await self._group.say(CutoverPhase.SVCMESH, seen=said)
        report.say("The rollback was undone: svcmesh's store is authoritative again")

    async def _compose(self) -> ExportedState:
        return await compose(self._agent, self._left, self._order.token, self._ahead)

    async def _have_elected(self) -> None:
        """Trigger a Consul leader election as soon as all Consul servers have started.

        They would otherwise wait for their election timeout, which is 5 to 10 s by default.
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
            logger.info("cannot trigger an early Consul election, so it will be slower: %s", error)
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

    # -- `driver.Stores` methods ----------------------------------------------------------------

    async def take_over(self, *, seen: CutoverState) -> None:
        """Make Consul's store authoritative."""
        await self._group.say(CutoverPhase.RETURNED, seen=seen)

    async def close(self) -> None:
        """Make svcmesh's store reject all further writes."""
        await self._group.do(CommandKind.COUNTS_CLOSE, [self._counting.edition])

    async def read_last(self) -> None:
        """Export the remaining state and wait until every Consul server host has it on disk."""
        rest, left = await self._compose(), self._left
        voters = tuple(one for one in left.voters if one.node in self._to)
        about = self._counting.edition, rest.size_bytes, rest.index, left.term, voters
        await self._offering.bring(rest, RollbackState(*about, self._came, rest.gone), self._to)
