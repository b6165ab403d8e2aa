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
import time
from typing import Final

from gossip.serf.events import MemberStatus
from svcmesh.errors import SvcmeshError
from svcmesh.lib.phrases import join_truncated
from svcmesh.migration.cutover.consul import ConsulError
from svcmesh.migration.cutover.consul_election import assist_election
from svcmesh.migration.cutover.export import ExportedState, KeyPreExport, export_keys, export_rest
from svcmesh.migration.cutover.preflight import agents_to_pause, missing_for_rollback, unknown
from svcmesh.migration.cutover.request import (
    CutoverContext,
    CutoverLog,
    CutoverRequest,
    CutoverStatus,
)
from svcmesh.migration.cutover.rollback_records import RollbackRecords, Voter
from svcmesh.migration.cutover.rollback_transfer import RollbackState, RollbackTransfer
from svcmesh.raft.types import ServerId
from svcmesh.store.cutover.attempt import PROGRESS_S, TO_CONSUL, Attempt, Step
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state.commands import CutoverClose
from svcmesh.store.state.cutover_component import CutoverComponent, CutoverPhase
from svcmesh.store.state.mesh_component import MeshComponent

ALREADY_ROLLED_BACK: Final = "Consul's store is already authoritative"
BYTES_PER_S_MIN: Final = 5_000_000
"""A pessimistic transfer rate to the hosts, used to compute the timeout."""
MESH_CHANGED: Final = (
    "the service mesh has changed since the cutover, and a rollback restores Consul's earlier "
    "intentions, config entries and CA: pass -yes, then repeat those changes in Consul"
)
POLICIES_IGNORED: Final = (
    "Consul has no routing policies, so these stop working with the rollback, and their names no "
    "longer fail over: {}. The svcmesh agents keep them, and follow them again after a new cutover"
)
POLICIES_SHOWN: Final = 10


class StoreRollback:
    """One attempt to roll the store back to the Consul servers."""

    def __init__(
        self,
        agent: CutoverContext,
        transfer: RollbackTransfer,
        request: CutoverRequest,
        attempt_running: asyncio.Event,
    ) -> None:
        """Prepare a rollback without starting it.

        `attempt_running` will be set while the stores are being switched, so that the attempt is
        not aborted as abandoned.
        """
        self._agent, self._transfer, self._request = agent, transfer, request
        self._attempt_running = attempt_running
        self._log = CutoverLog(agent)
        self._active_store = agent.server.state.part(CutoverComponent)
        self._records = RollbackRecords(0, (), ())
        self._pre_export, self._pre_export_version = KeyPreExport(), time.time_ns() // 1_000_000
        """The KV entries sent before requests are paused, and the version that identifies them."""
        self._targets: list[str] = []
        """The nodes on which Consul servers will start."""
        self._time = asyncio.get_running_loop().time

    async def run(self, report: CutoverStatus) -> None:
        """Run the rollback, dry run or undo that was requested, writing progress to `report`.

        Raises:
            SvcmeshError: A precondition is not met, or the attempt failed.
        """
        if self._request.is_undone:
            await self._undo(report)
            return
        if self._log.committed_state().phase is not CutoverPhase.SVCMESH:
            report.add_line(ALREADY_ROLLED_BACK)
            return
        self._records = RollbackRecords.unpack(self._active_store.left)
        self._targets = [
            voter.node for voter in self._records.voters if voter.node not in self._request.without
        ]
        await self._transfer.wait_for(self._targets)
        if missing := self._missing():
            raise SvcmeshError("the store cannot be rolled back yet\n" + "\n".join(missing))
        began_at = self._time()
        keys, read_at = await export_keys(self._agent, self._pre_export), self._time()
        rest = await self._export()
        rest.file.close()
        took_s, size_bytes = self._time() - read_at, keys.size_bytes + rest.size_bytes
        report.add_line(
            f"Read everything in {self._time() - began_at:.1f} s: {size_bytes / 1e6:.1f} MB for "
            f"{', '.join(self._targets)}"
        )
        if policies := [row.record.id for row in self._agent.catalog.view.routing]:
            report.add_line(POLICIES_IGNORED.format(join_truncated(policies, POLICIES_SHOWN)))
        if self._request.is_dry:
            keys.file.close()
            report.add_line(
                f"The store can be rolled back. Requests would pause for about {took_s + 1:.0f} s, "
                "plus the time for the Consul servers to start and elect a leader"
            )
            return
        timeout_s = max(PROGRESS_S, 4 * took_s + size_bytes / BYTES_PER_S_MIN)
        await self._demote_leaving_servers()
        try:
            async with asyncio.timeout(timeout_s):
                await self._transfer.deliver(
                    keys, RollbackState(self._pre_export_version, keys.size_bytes), self._targets
                )
            # The remaining data is exported again, and each host merges the two parts.
            await self._switch(timeout_s)
        except TimeoutError:
            late = f"{TO_CONSUL.words[Step.READ]} took more than {timeout_s:.0f} s"
            raise SvcmeshError(f"{late}. {TO_CONSUL.stays}") from None
        finally:
            self._transfer.close()
        report.add_line("The store was rolled back. Requests are paused until Consul has a leader")
        # Finish the report now, because this host may be among those that are rolled back.
        report.finish()
        await assist_election(self._agent, self._returning_voters())

    def transfer_leadership(self) -> None:
        """Transfer leadership away if this server's own host will be rolled back to Consul.

        Nothing happens if no remaining voter can take over.

        Raises:
            NoLeaderError: A transfer has started, so the request must be retried on the new leader.
        """
        if self._active_store.phase is CutoverPhase.SVCMESH:
            consensus, (leaving, staying) = self._agent.server.consensus, self._split_servers()
            if consensus.id in leaving and any(map(consensus.transfer, staying)):
                raise NoLeaderError

    def _split_servers(self) -> tuple[set[ServerId], list[ServerId]]:
        """Return the IDs of the servers being rolled back, and the alive voters that remain."""
        without, records = self._request.without, RollbackRecords.unpack(self._active_store.left)
        leaving = {ServerId(voter.id) for voter in records.voters if voter.node not in without}
        members, voters = self._agent.members(), self._agent.server.consensus.raft.members.voters
        alive = {member.tags.get("id") for member in members if member.status is MemberStatus.ALIVE}
        return leaving, [voter for voter in voters if voter in alive and voter not in leaving]

    async def _demote_leaving_servers(self) -> None:
        """Demote the svcmesh servers being rolled back, so that the rest keep a quorum.

        Nothing happens if no alive voter would remain.
        """
        leaving, staying = self._split_servers()
        if staying:
            try:
                async with asyncio.timeout(PROGRESS_S):
                    await self._agent.server.cluster.demote(leaving)
            except TimeoutError:
                raise SvcmeshError(
                    f"timed out changing the svcmesh voters. {TO_CONSUL.stays}"
                ) from None

    async def _undo(self, report: CutoverStatus) -> None:
        """Make svcmesh's store authoritative again if Consul has no leader after a rollback."""
        state, consul = self._log.committed_state(), self._agent.consul(self._request.token)
        if state.phase is not CutoverPhase.ROLLED_BACK:
            raise SvcmeshError("the store has not been rolled back: there is nothing to undo")
        try:
            if await consul.has_leader():
                raise SvcmeshError(
                    "cannot undo the rollback: the Consul servers have a leader, and -force would "
                    "discard their writes. Run `svcmesh migrate store` without -force"
                )
        except ConsulError as error:
            if not self._request.is_sure:
                raise SvcmeshError(
                    f"the Consul servers may have a leader: {error}. If that host is off, pass -yes"
                ) from error
        finally:
            consul.close()
        await self._log.commit_phase(CutoverPhase.SVCMESH, seen=state)
        report.add_line("The rollback was undone: svcmesh's store is authoritative again")

    async def _export(self) -> ExportedState:
        return await export_rest(self._agent, self._records, self._request.token, self._pre_export)

    def _returning_voters(self) -> tuple[Voter, ...]:
        return tuple(voter for voter in self._records.voters if voter.node in self._targets)

    def _missing(self) -> list[str]:
        members, state = self._agent.members(), self._agent.server.state
        without, waiting = self._request.without, self._transfer.waiting
        nodes = [entry.node for entry in self._records.voters] + [entry.name for entry in members]
        missing = [*self._agent.server.cluster.membership_problems, *unknown(without, nodes)]
        missing += missing_for_rollback(members, without, self._targets, waiting)
        if state.part(MeshComponent).index > state.moved_index and not self._request.is_sure:
            missing.append(MESH_CHANGED)
        return missing

    async def _switch(self, timeout_s: float) -> None:
        agents = agents_to_pause(self._agent.members(), self._request.without)
        attempt = Attempt(
            agents,
            self._log.committed_state(),
            now=self._time(),
            way=TO_CONSUL,
            timeout_s=timeout_s,
        )
        await self._log.switch(attempt, self, self._attempt_running)

    # -- `driver.Stores` methods ----------------------------------------------------------------

    async def take_over(self, *, seen: CutoverState) -> None:
        """Make Consul's store authoritative."""
        await self._log.commit_phase(CutoverPhase.ROLLED_BACK, seen=seen)

    async def close(self) -> None:
        """Make svcmesh's store reject all further writes."""
        await self._log.propose(CutoverClose(self._active_store.version))

    async def read_last(self) -> None:
        """Export the remaining state and wait until every Consul server host has it on disk."""
        rest, records = await self._export(), self._records
        voters = self._returning_voters()
        fields = self._active_store.version, rest.size_bytes, rest.index, records.term, voters
        await self._transfer.deliver(
            rest, RollbackState(*fields, self._pre_export_version, rest.gone), self._targets
        )
