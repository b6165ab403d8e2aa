"""Converts a Consul agent's saved state into the files of a svcmesh `data_dir`."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from gossip.types import Peer
from svcmesh.cluster.common.peers import LAN_FILES, SavedPeers, pack_peers
from svcmesh.errors import ConfigError
from svcmesh.lib.disk.data_dir import DataDir, FileChanges
from svcmesh.migration.host.consul_dir import NODE_ID, ConsulState, read_service
from svcmesh.migration.host.handover import Go, LiveServer
from svcmesh.services.last_states import boot_id
from svcmesh.services.persistence import (
    IS_SIDECAR,
    REGISTRATIONS,
    LastState,
    check_plan,
    last_state_plan,
    service_plan,
)

_SIDECAR_RECORD: Final = {IS_SIDECAR: True}


def takeover_plan(state: ConsulState, go: Go | None, data_dir: DataDir) -> FileChanges:
    """Return the file changes that replace the state in `data_dir` with the Consul agent's.

    `go` provides the last results of all checks, because Consul saves only those of TTL checks.
    These results apply until each check first runs. If `go` lists servers, they replace the saved
    peers.
    """
    results = {} if go is None else go.checks
    plan: FileChanges = dict.fromkeys(data_dir.names(REGISTRATIONS))
    plan |= {NODE_ID: state.node_id.encode(), **state.files}
    if go is not None and go.servers:
        plan |= _peers_plan(go.servers)
    for sidecar in () if go is None else go.sidecars:
        with suppress(ConfigError):  # In that case, svcmesh's configuration defines it.
            definition = read_service(sidecar, _SIDECAR_RECORD)
            plan |= service_plan(definition.id, definition)
    for service in state.services:
        plan |= service_plan(service.id, service)
    for check in state.checks:
        # Consul does not save whether a check was registered inside its service.
        plan |= check_plan(check.id, replace(check, is_embedded=check.has_default_id))
    expiring = {last.check_id: last for last in state.last_states}
    boot = boot_id()
    for check_id, result in results.items():
        if check_id not in expiring:
            plan |= last_state_plan(
                check_id, LastState(check_id, result.status, result.output, 0.0, boot)
            )
    for last in state.last_states:
        plan |= last_state_plan(last.check_id, last)
    return plan


def _peers_plan(servers: Sequence[LiveServer]) -> FileChanges:
    """Return a peers file that makes the agent dial `servers`, as it would after a restart."""
    saved = SavedPeers(
        peers=[Peer(server.name, server.address) for server in servers],
        servers=frozenset(server.name for server in servers),
        node_ids={server.name: server.node_id for server in servers},
    )
    return {LAN_FILES.peers: pack_peers(saved)}
