"""Parsing and rules for `raft/peers.json`, Consul's file for outage recovery.

The file lists the surviving servers and is the same on each. The server with the most up-to-date
log starts a replacement cluster. The others move their Raft data aside and rejoin. `recovery.py`
carries this out.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from dnsserver.wire.addresses import normalize_address
from svcmesh.cluster.lan.servers import KnownServer
from svcmesh.errors import StorageError
from svcmesh.lib.files import CONFIG_FILE, read_limited
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.json_text import parse_json
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.server.status import LogEnd, ServerStatus

FILE: Final = "peers.json"


class RecoveryAction(Enum):
    """The action that a server with a `peers.json` file takes next."""

    GO_ON = "recover as a single-server cluster"
    START_OVER = "move the Raft data aside and rejoin"
    WAIT = "wait for the others"


class PeersFile:
    """The contents of `raft/peers.json` as read at startup."""

    def __init__(self, path: Path, listed: Sequence[str]) -> None:
        """Hold the servers that the file at `path` lists, each as a node ID or RPC address."""
        self._path, self._listed = path, frozenset(listed)

    @classmethod
    def find(cls, directory: Path) -> PeersFile | None:
        """Read `peers.json` from the Raft directory. Return None if it does not exist.

        Raises:
            StorageError: The file is unreadable or malformed, or lists no servers.
        """
        path = directory / FILE
        try:
            entries = parse_json(read_limited(path, CONFIG_FILE))
            if not isinstance(entries, list):
                raise ValueError("the content is not a JSON array")
            listed = [_peer(entry) for entry in entries]
            if not listed:
                raise ValueError("the list of servers is empty")
        except FileNotFoundError:
            return None
        except OSError as error:
            raise StorageError(f"cannot read {path}: {error.strerror}") from error
        except ValueError as error:
            raise StorageError(
                f"{path}: {error}. Expected a list of the surviving servers, as in "
                '[{"id": "NODE-ID", "address": "10.0.0.1:8300"}]'
            ) from error
        return cls(path, listed)

    @property
    def count(self) -> int:
        """The number of servers listed in the file."""
        return len(self._listed)

    def lists(self, server: KnownServer) -> bool:
        """Return True if the file lists `server` by ID or address."""
        return not self._listed.isdisjoint((server.id, join_host_port(*server.address)))

    def lists_all(self, members: Membership, servers: Mapping[str, KnownServer]) -> bool:
        """Return True if the file lists every voter, so that recovery would remove none."""
        return all(
            voter in self._listed or (voter in servers and self.lists(servers[voter]))
            for voter in members.voters
        )

    def remove(self) -> None:
        """Delete the file so that the next start does not repeat the recovery.

        Raises:
            StorageError: The file cannot be removed.
        """
        try:
            self._path.unlink(missing_ok=True)
        except OSError as error:
            raise StorageError(f"cannot remove {self._path}: {error.strerror}") from error


def choose_recovery_action(
    own_id: ServerId,
    own_end: LogEnd,
    own: ClusterMeta,
    others: Mapping[ServerId, ServerStatus | None],
) -> RecoveryAction:
    """Decide this server's next `peers.json` recovery action.

    `others` has the status of each other listed server, or None if it did not respond.
    """
    known = [other for other in others.values() if other is not None]
    other_clusters = [
        other.cluster_meta for other in known if other.cluster_meta.cluster_id != own.cluster_id
    ]
    if any(
        own.cluster_id in cluster_meta.predecessors or not own.cluster_id
        for cluster_meta in other_clusters
    ):
        return RecoveryAction.START_OVER
    if len(known) < len(others) or any(
        other.has_state and not other.has_peers_file for other in known
    ):
        return RecoveryAction.WAIT
    ends = [(other.end, id_) for id_, other in others.items() if other and other.has_state]
    return (
        RecoveryAction.GO_ON
        if all((own_end, own_id) > end for end in ends)
        else RecoveryAction.WAIT
    )


def _peer(listed: Any) -> str:  # noqa: ANN401 -- JSON
    """Return the normalized node ID or address in a `peers.json` entry.

    Before version 3 of Consul's Raft protocol, entries were plain addresses.
    """
    text = listed.get("id") if isinstance(listed, dict) else listed
    if not isinstance(text, str) or not text:
        raise ValueError(f'the entry {json.dumps(listed):.100} has no "id" string')
    if normalize_address(text) is not None:
        raise ValueError(f"the address {text} has no port")
    with suppress(ValueError):
        return str(UUID(text.strip()))
    host, _, port = text.rpartition(":")
    # Match the canonical form in which servers advertise their addresses.
    spelled = normalize_address(host.strip("[]"))
    return text if spelled is None else join_host_port(spelled, int(port))
