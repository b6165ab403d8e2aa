"""Creates an agent's service mesh components from its configuration."""

import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from functools import partial
from typing import Final, Protocol

from svcmesh.acl.resolver import AclResolver
from svcmesh.acl.server_sync import ServerSync
from svcmesh.agent.mesh.first_ca import first_ca_config, warn_if_unapplied
from svcmesh.agent.reload.reloading import CurrentConfig
from svcmesh.api.components import AclReplicationStatus
from svcmesh.cluster.wan.calls.rpc import DatacenterRpc
from svcmesh.config import AgentConfig
from svcmesh.diagnostics.detectors.mesh import OVERDUE_S, MeshFacts
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.mesh.bootstrap_entries import write_missing
from svcmesh.mesh.mesh import HostCluster, Mesh
from svcmesh.mesh.records import CertificateAuthority
from svcmesh.mesh.serving import MeshStore
from svcmesh.mesh.state import wait_for
from svcmesh.net.rpc import OutgoingTlsPolicy, RpcMethods
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.store.forwarding.local_waits import restart_on_restore
from svcmesh.store.store import ConsistentStore

CA_WAIT_S: Final = 60.0
"""Timeout of each blocking wait for the CA to exist."""


class ConsulMesh(Protocol):
    """The Consul cluster whose CA and intentions an agent uses in coexistence mode."""

    def mesh(
        self, disk: GroupCommitter, rules: Callable[[], OutgoingTlsPolicy], domains: Iterable[str]
    ) -> HostCluster: ...


def create_mesh(
    config: AgentConfig,
    store: ConsistentStore,
    servers: ServerSync,
    disk: GroupCommitter,
    tls: TlsMaterial,
    coexistence: ConsulMesh | None,
) -> Mesh:
    domains = [domain.strip(".") for domain in config.domains]
    host = None
    if coexistence is not None and config.consul.is_coexisting:
        host = coexistence.mesh(disk, tls.outgoing_policy, domains)
    is_strict = config.acl.enabled and config.acl.default_policy == "deny"
    policy = config.connect.default_policy or ("deny" if is_strict else "allow")
    return Mesh(
        store.mesh,
        servers,
        disk,
        datacenter=config.datacenter,
        domains=domains,
        is_enabled=config.connect.enabled,
        allows_by_default=policy == "allow",
        primary=config.followed_datacenter,
        first_ca=first_ca_config(config),
        host=host,
    )


def primary_methods(store: ConsistentStore, mesh: Mesh, resolver: AclResolver | None) -> RpcMethods:
    """Return the mesh RPC methods that servers in secondary datacenters may call."""
    if store.mesh is None or mesh.offer is None:
        return {}
    # Imported lazily: only servers need it.
    from svcmesh.agent.mesh.mesh_replication import PrimaryMesh

    return PrimaryMesh(store.mesh, mesh.offer, resolver).methods


def mesh_record_tasks(
    current: CurrentConfig,
    store: ConsistentStore,
    remote: DatacenterRpc,
    resolver: AclResolver | None,
    status: AclReplicationStatus | None,
) -> Iterator[Coroutine[None, None, None]]:
    """Yield a server's background tasks for cluster-wide mesh records.

    The primary datacenter writes the bootstrap configuration entries. Secondary datacenters
    replicate the records from it, and report a denied replication token in `status`.
    """
    if store.server is None or store.mesh is None:
        return
    config = current.config
    primary, datacenter = config.followed_datacenter, config.datacenter
    if (first := first_ca_config(config)) is not None:
        yield warn_if_unapplied(first, store.mesh, primary=primary)
    if not primary:
        yield write_missing(store.mesh, lambda: current.config.entries)
    else:
        from svcmesh.agent.mesh.mesh_replication import MeshReplicator

        replicator = MeshReplicator(
            store.mesh, remote, resolver, primary=primary, datacenter=datacenter, status=status
        )
        replicate = partial(restart_on_restore, store.server.state, replicator.run)
        yield _replicate_when_enabled(replicate, store.mesh, is_enabled=config.connect.enabled)


async def _replicate_when_enabled(
    replicate: Callable[[], Awaitable[None]], store: MeshStore, *, is_enabled: bool
) -> None:
    while not (is_enabled or store.table.authority is not None):
        await wait_for(store, lambda table: table.authority is not None, wait_s=CA_WAIT_S)
    await replicate()


def mesh_facts(mesh: Mesh, *, has_access_control: bool, is_catching_up: bool) -> MeshFacts:
    """Collect the service mesh facts for diagnostics, such as overdue leaf certificates.

    The CA of a server that `is_catching_up` is ignored, because it may have been replaced long ago.
    """
    now, authority = time.time(), None if is_catching_up else mesh.known.table.authority
    root = None if authority is None else authority.roots[0]
    signing_problem, intermediate_expires_s_utc = _examine_signer(authority)
    return MeshFacts(
        overdue=[
            (cert.service, cert.leaf.ends_s_utc)
            for cert in mesh.leaves.all
            if now - cert.renew_s_utc > min(OVERDUE_S, cert.expires_s_utc - now)
        ],
        root_begins_s_utc=0 if root is None else root.begins_s_utc,
        root_expires_s_utc=0 if root is None or root.is_ours else root.ends_s_utc,
        age_s=0.0 if authority is None else mesh.known.age_s,
        denial="" if authority is None else mesh.denial,
        is_open=authority is not None and not has_access_control,
        signing_problem=signing_problem,
        intermediate_expires_s_utc=intermediate_expires_s_utc,
    )


def _examine_signer(authority: CertificateAuthority | None) -> tuple[str, int]:
    """Return `MeshFacts.signing_problem` and `MeshFacts.intermediate_expires_s_utc`."""
    if authority is None or not authority.key:  # only servers have the key
        return "", 0
    from svcmesh.mesh.certificates import expiry_s_utc, signing_problem

    if (problem := signing_problem(authority)) is not None:
        return problem, 0
    if not authority.intermediate:
        return "", 0
    expires_s_utc = expiry_s_utc(authority.intermediate)
    return "", expires_s_utc if expires_s_utc < authority.roots[0].ends_s_utc else 0
