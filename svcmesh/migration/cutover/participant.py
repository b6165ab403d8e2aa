"""Sets up the agent's part in the cutover, which moves the store from Consul to svcmesh servers.

This module connects the cutover logic to the agent's gossip pool, data directory and RPC server.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from svcmesh.catalog.catalog import Catalog
from svcmesh.cluster.common.tags import CUT_OFF_TAG
from svcmesh.cluster.lan.events import UserEvents
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.config import AgentConfig
from svcmesh.diagnostics.detectors.host import FREE_BYTES_MIN, measure
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.coalesced import Coalesced
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.threads import in_thread
from svcmesh.migration.coexistence.active_store import ActiveStoreTracker
from svcmesh.migration.cutover.coordinator import CutoverCoordinator
from svcmesh.migration.cutover.preflight import missing_store
from svcmesh.migration.cutover.request import CutoverContext
from svcmesh.migration.cutover.rpc import CutoverRpc
from svcmesh.migration.cutover.survey import AgentReport, SurveyResponder, survey
from svcmesh.migration.host.preflight import expired_certificates
from svcmesh.migration.host.protections import ON_SERVERS, protections
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import RpcMethods
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.store.cutover.cutover_state import (
    CUTOVER_FILE,
    CUTOVER_TAG,
    INITIAL_STATE,
    CutoverState,
)
from svcmesh.store.store import ConsistentStore

DEBOUNCE_S: Final = 0.1
"""Delay before processing membership changes, which arrive in bursts while a pool forms."""


class Cutover:
    """Tracks whether the Consul or the svcmesh store is authoritative.

    On a server, it also runs the coordinator of the cutover.
    """

    def __init__(
        self,
        config: Callable[[], AgentConfig],
        active_store: ActiveStoreTracker,
        data_dir: DataDir,
        disk: GroupCommitter,
        lan: LanPool,
        catalog: Catalog,
        events: UserEvents,
        store: ConsistentStore,
        tls: TlsMaterial,
        read: Callable[[str, str], Awaitable[Response]],
    ) -> None:
        """Load the persisted cutover state. `read` sends a request to this agent's own HTTP API.

        Raises:
            StorageError: The data directory cannot be read.
        """
        self._name, self._active_store, self._disk = config().node_name, active_store, disk
        self._config, self._lan, self._store, self._tls = config, lan, store, tls
        self._responder = SurveyResponder(lambda: lan.pool.gossip, self._report)
        self._tasks = BackgroundTasks()
        self._member_scan = Coalesced(self._scan_members, delay_s=DEBOUNCE_S)
        # Without this file, the agent could write to the store that is no longer authoritative.
        repair = "Copy the file from another agent, or delete it while the servers are reachable."
        saved = data_dir.load_essential(CUTOVER_FILE, _decode_state, repair=repair)
        active_store.begin(saved or INITIAL_STATE)
        self._coordinator = None
        if store.server is not None:
            self._coordinator = CutoverCoordinator(
                CutoverContext(
                    config,
                    store.server,
                    store.pause_tracker,
                    catalog,
                    events,
                    lan.members,
                    lambda addresses: lan.pool.gossip.join(addresses),
                    tls.consul_policy,
                    tls.outgoing_policy,
                    read,
                    lambda nodes: survey(lan.pool.gossip, nodes),
                )
            )
        self.calls = CutoverRpc(
            store.forwarder, self._coordinator, active_store.force, self._no_leader_reason
        )

    @property
    def methods(self) -> RpcMethods:
        """The cutover RPC methods that this agent serves. Empty on a client agent."""
        return {} if self._coordinator is None else self.calls.methods

    def start(self) -> None:
        """Start following the cutover state from servers and gossip tags.

        Call after gossip starts.
        """
        self._lan.listen(self._member_scan.schedule)
        self._lan.on_query = self._responder.handle
        self._tasks.spawn(self._active_store.run(self._query_servers, self._save, self._advertise))
        if self._coordinator is not None:
            self._coordinator.start()

    async def close(self) -> None:
        """Stop all cutover tasks."""
        self._member_scan.close()
        self._lan.on_query = lambda _query: None
        await self._responder.close()
        if self._coordinator is not None:
            await self._coordinator.close()
        await self._tasks.cancel_all()
        self._active_store.close()

    async def _no_leader_reason(self) -> str | None:
        """Return why the svcmesh servers have no leader, or None if no reason is known."""
        if (reason := missing_store(self._lan.members())) is not None:
            return reason
        found = await self._store.diagnose_no_leader()
        return None if found is None else f"svcmesh servers: {found.text}"

    async def _report(self) -> AgentReport:
        """Describe this agent for the survey before the cutover."""
        config = self._config()
        faults = expired_certificates(self._tls.certificates)
        disk = (await in_thread(partial(measure, config.data_dir, config.bind_addr))).disk
        if disk is not None and disk.error:
            faults.append(f"cannot write to data_dir: {disk.error}")
        elif disk is not None and config.server and disk.free_bytes < FREE_BYTES_MIN:
            faults.append(f"only {disk.free_bytes // 2**20} MB are free in data_dir")
        if reason := self._lan.pool.gossip.local.tags.get(CUT_OFF_TAG):
            faults.append(
                f"cannot reach svcmesh servers ({reason}): run `svcmesh doctor` on the node"
            )
        # The response must fit in one packet, so it has only the settings that are compared.
        compared = protections(config) & ON_SERVERS
        return AgentReport(config.server, compared, tuple(faults), config.primary_datacenter)

    async def _query_servers(self, known: CutoverState, is_held: bool) -> CutoverState:
        return await self._store.pause_tracker.poll(self._name, known, is_held=is_held)

    async def _save(self, state: CutoverState) -> bool:
        try:
            await self._disk.commit({CUTOVER_FILE: state.pack().encode()})
        except StorageError:
            return False
        return True

    def _advertise(self, state: CutoverState) -> None:
        self._lan.pool.set_tag(CUTOVER_TAG, state.pack())

    def _scan_members(self) -> None:
        self._active_store.handle_gossip(
            {CutoverState.of(member.tags) for member in self._lan.members()}
        )


def _decode_state(raw: bytes) -> CutoverState:
    return CutoverState.unpack(raw.decode("ascii"))
