"""What one agent has of the service mesh, put together."""

from collections.abc import Coroutine, Iterable, Iterator
from random import Random
from typing import Protocol

from svcmesh.acl.rpc_methods import Offers
from svcmesh.acl.server_sync import ServerSync
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.mesh.connection_reports import ConnectionReports
from svcmesh.mesh.drains import Drains
from svcmesh.mesh.leaf_certs import LeafCertManager
from svcmesh.mesh.replica import MeshReplica
from svcmesh.mesh.serving import MeshEndpoint, MeshStore
from svcmesh.mesh.signing import OwnServers, Signer
from svcmesh.mesh.state import MeshState


class HostCluster(Protocol):
    """A cluster that we are a guest of: its store counts, until ours takes over."""

    def known(self, own: MeshState) -> MeshState:
        """What is known there, and later by `own`."""

    def signer(self, own: Signer) -> Signer:
        """Who signs there, and later `own`."""


class Mesh:
    """The parts of an agent that make its service mesh."""

    def __init__(
        self,
        store: MeshStore | None,
        servers: ServerSync,
        disk: GroupCommitter,
        *,
        datacenter: str,
        domains: Iterable[str],
        is_enabled: bool,
        allows_by_default: bool,
        primary: str = "",
        host: HostCluster | None = None,
    ) -> None:
        """Begin with what earlier runs have kept.

        Args:
            store: A server's; None: we are no server.
            servers: Who gives copies and certificates.
            disk: Where they are kept.
            datacenter: Ours.
            domains: Those of DNS.
            is_enabled: Whether a server may make an authority (`connect.enabled`).
            allows_by_default: What counts without an intention.
            primary: The data center that ours follows; empty: none.
            host: None: we are nobody's guest.
        """
        self.store, self.allows_by_default = store, allows_by_default
        self._copy: MeshReplica | None = None
        self.offer: MeshEndpoint | None = None
        self.known: MeshState
        """Where decisions come from."""
        if store is not None:
            self.known = store
            self.offer = MeshEndpoint(
                store,
                datacenter=datacenter,
                domains=domains,
                is_enabled=is_enabled,
                primary=primary,
            )
        else:
            self.known = self._copy = MeshReplica(servers, disk)
        signer: Signer = OwnServers(self.offer, servers)
        self._is_guest = host is not None
        if host is not None:
            self.known, signer = host.known(self.known), host.signer(signer)
        self.seen = ConnectionReports(servers, disk)
        self.drains = Drains(disk)
        self.leaves = LeafCertManager(self.known, disk, signer, datacenter=datacenter, rng=Random())

    @property
    def is_enabled(self) -> bool:
        """Whether certificates are to be had, as far as that is decided here: servers do it."""
        # Whoever signs for others says so, if not.
        return self.offer is None or self._is_guest or self.offer.is_enabled

    @property
    def methods(self) -> Offers:
        """What other agents may call of a server."""
        return {} if self.offer is None else {**self.offer.methods, **self.seen.methods}

    def work(self) -> Iterator[Coroutine[None, None, None]]:
        """What has to run as long as the agent does."""
        if self._copy is not None:
            yield self._copy.run()
        if self.offer is not None:
            yield self.offer.run()
        yield self.leaves.run()
        yield self.seen.run()
        yield self.drains.run()
