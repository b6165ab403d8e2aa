"""Distinguishes user data in the Raft store from the records that bootstrapping creates."""

from svcmesh.acl.records import Token, is_global
from svcmesh.config import AgentConfig
from svcmesh.mesh.records import CertificateAuthority, ConfigEntry, Record
from svcmesh.store.server.cluster import RaftCluster
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.state.acl_component import BUILT_IN, AclComponent
from svcmesh.store.state.cutover_component import CutoverComponent
from svcmesh.store.state.join_token_component import JoinTokenComponent
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.mesh_component import MeshComponent


def is_unused(cluster: RaftCluster, config: AgentConfig, initial: AutopilotSettings) -> bool:
    """Return whether a server's store is known to hold only what bootstrapping has created."""
    consensus = cluster.consensus
    if consensus.applied < consensus.raft.log.last_index or consensus.is_restoring:
        return False
    is_as_configured = cluster.settings in (AutopilotSettings(), initial)
    return is_as_configured and not _has_user_data(cluster.store, config)


def _has_user_data(state: StoreState, config: AgentConfig) -> bool:
    """Return whether discarding `state` would lose a record that a user has written.

    The management token and entries in `config`, and a generated mesh CA, do not count. Neither do
    the records that a secondary datacenter replicates.
    """
    is_secondary = bool(config.followed_datacenter)
    configured = {(entry.KIND, entry.name) for entry in config.entries}

    def is_from_user(record: Record) -> bool:
        if isinstance(record, CertificateAuthority):
            return bool(record.config)
        is_configured = isinstance(record, ConfigEntry) and (record.kind, record.name) in configured
        return not (is_secondary or (is_configured and record.modify_index == record.create_index))

    has_acls = any(
        record.modify_index > BUILT_IN
        and not (isinstance(record, Token) and record.secret == config.acl.tokens.master)
        and not (is_secondary and is_global(record))
        for record in state.part(AclComponent).every()
    )
    has_mesh = any(map(is_from_user, state.part(MeshComponent).table.every()))
    others = state.part(JoinTokenComponent).all() or state.part(CutoverComponent).version
    return bool(len(state.keys) or len(state.sessions) or has_acls or has_mesh or others)
