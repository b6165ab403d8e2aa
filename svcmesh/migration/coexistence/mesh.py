"""The service mesh in coexistence mode: uses Consul's CA and intentions until the cutover.

The cutover migrates the CA roots, intentions and configuration entries, so sidecars see no change.
"""

from collections.abc import Callable
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.watches import WatchRegistry
from svcmesh.mesh.records import Leaf
from svcmesh.mesh.signing import Signer
from svcmesh.mesh.state import MeshState
from svcmesh.mesh.table import MeshTable
from svcmesh.migration.coexistence.active_store import ActiveStoreTracker
from svcmesh.migration.coexistence.mesh_replica import ConsulMesh
from svcmesh.migration.coexistence.mesh_signing import ConsulAuthority

_ANY: Final = ("",)


class CoexistenceMesh:
    """Implements `svcmesh.mesh.mesh.HostCluster` by switching between Consul and svcmesh."""

    def __init__(
        self, replica: ConsulMesh, authority: ConsulAuthority, active_store: ActiveStoreTracker
    ) -> None:
        self._replica, self._authority, self._active_store = replica, authority, active_store

    def known(self, own: MeshState) -> MeshState:
        """Return a mesh state that reads from Consul before the cutover and from `own` after it."""
        return _SwitchingState(own, self._replica, self._active_store)

    def signer(self, own: Signer) -> Signer:
        """Return a signer that uses Consul's CA before the cutover and `own` after it."""
        return _SwitchingSigner(own, self._authority, self._active_store)


class _SwitchingState:
    """A `MeshState` that delegates to the authoritative store."""

    def __init__(
        self, own: MeshState, replica: ConsulMesh, active_store: ActiveStoreTracker
    ) -> None:
        self._own, self._replica, self._active_store = own, replica, active_store
        self._watches: WatchRegistry[str] = WatchRegistry()
        self._listen(own)
        self._listen(replica)
        active_store.listen(self._notify)

    @property
    def _current(self) -> MeshState:
        """The mesh state to read. After the cutover, it stays Consul's while only that has a CA."""
        is_svcmesh = self._active_store.is_svcmesh
        only_consul_has_ca = (
            self._own.table.authority is None and self._replica.table.authority is not None
        )
        return self._own if is_svcmesh and not only_consul_has_ca else self._replica

    @property
    def table(self) -> MeshTable:
        return self._current.table

    @property
    def age_s(self) -> float:
        return self._current.age_s

    async def use(self, service: str = "", token: str = "") -> MeshTable:
        if not self._active_store.is_svcmesh:
            return await self._replica.use(service, token)
        try:
            await self._own.use(service, token)
        except SvcmeshError:
            if self._current is self._own:
                raise
        return self.table

    def watch(self, on_change: Callable[[], None]) -> Callable[[], object]:
        return self._watches.watch(_ANY, on_change)

    def _listen(self, state: MeshState) -> None:
        def on_change() -> None:
            state.watch(on_change)
            self._notify()

        state.watch(on_change)

    def _notify(self) -> None:
        self._watches.fire(_ANY)


class _SwitchingSigner:
    """A `Signer` that delegates to the CA of the authoritative store."""

    def __init__(
        self, own: Signer, authority: ConsulAuthority, active_store: ActiveStoreTracker
    ) -> None:
        self._own, self._authority, self._active_store = own, authority, active_store

    async def sign(self, service: str, key: str, token: str, *, is_for_root: bool) -> Leaf:
        signer = self._own if self._active_store.is_svcmesh else self._authority
        return await signer.sign(service, key, token, is_for_root=is_for_root)
