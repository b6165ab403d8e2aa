"""`raft/peers.json`: Consul's way to say that a majority is lost for good.

The file lists the servers that are left, and is the same on each of them. The one whose log goes
furthest goes on alone, as a successor of the group; the others set theirs aside and are taken in
anew. Here are the file and the rules; who is asked, and what is done, is `recovery.py`'s.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from dnsserver.addresses import spell_address
from svcmesh.cluster.lan.servers import KnownServer
from svcmesh.errors import StorageError
from svcmesh.lib.files import CONFIG_FILE, read_limited
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.json_text import parse_json
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.server.status import LogEnd, ServerStatus

FILE: Final = "peers.json"


class Verdict(Enum):
    """What a server with the file does."""

    GO_ON = "go on alone"
    START_OVER = "set aside what is here"
    WAIT = "wait for the others"


class PeersFile:
    """The file as it was found at the start."""

    def __init__(self, path: Path, listed: Sequence[str]) -> None:
        """`listed`: node ids, or addresses of calls."""
        self._path, self._listed = path, frozenset(listed)

    @classmethod
    def find(cls, folder: Path) -> "PeersFile | None":
        """Read the file in a folder, if there is one.

        Raises:
            StorageError: It cannot be read, or lists nobody.
        """
        path = folder / FILE
        try:
            entries = parse_json(read_limited(path, CONFIG_FILE))
            if not isinstance(entries, list):
                raise ValueError("the content is not a JSON array")
            listed = [_peer(one) for one in entries]
            if not listed:
                raise ValueError("it lists nobody")
        except FileNotFoundError:
            return None
        except OSError as error:
            raise StorageError(f"cannot read {path}: {error.strerror}") from error
        except ValueError as error:
            raise StorageError(
                f"{path}: {error}. Expected the servers that are left, as in "
                '[{"id": "NODE-ID", "address": "10.0.0.1:8300"}]'
            ) from error
        return cls(path, listed)

    @property
    def count(self) -> int:
        """How many servers are listed."""
        return len(self._listed)

    def lists(self, server: KnownServer) -> bool:
        """Whether a server is listed."""
        return not self._listed.isdisjoint((server.id, join_host_port(*server.address)))

    def lists_all(self, members: Membership, servers: Mapping[str, KnownServer]) -> bool:
        """Whether everybody is listed that has a vote: then nobody is given up."""
        return all(
            voter in self._listed or (voter in servers and self.lists(servers[voter]))
            for voter in members.voters
        )

    def done(self) -> None:
        """It has served: a later start is an ordinary one.

        Raises:
            StorageError: It cannot be removed.
        """
        try:
            self._path.unlink(missing_ok=True)
        except OSError as error:
            raise StorageError(f"cannot remove {self._path}: {error.strerror}") from error


def verdict(
    own_id: ServerId,
    own_end: LogEnd,
    own: ClusterMeta,
    others: Mapping[ServerId, ServerStatus | None],
) -> Verdict:
    """What we do, given what the others that are listed say; None: one does not answer."""
    known = [other for other in others.values() if other is not None]
    gone_on = [other.charter for other in known if other.charter.group != own.group]
    if any(own.group in charter.former or not own.group for charter in gone_on):
        return Verdict.START_OVER
    if len(known) < len(others) or any(
        other.has_state and not other.has_peers_file for other in known
    ):
        return Verdict.WAIT
    ends = [(other.end, id_) for id_, other in others.items() if other and other.has_state]
    return Verdict.GO_ON if all((own_end, own_id) > end for end in ends) else Verdict.WAIT


def _peer(listed: Any) -> str:  # noqa: ANN401 -- JSON
    """Id or address; before version 3 of Consul's Raft protocol an entry was an address."""
    text = listed.get("id") if isinstance(listed, dict) else listed
    if not isinstance(text, str) or not text:
        raise ValueError(f'the entry {json.dumps(listed):.100} has no "id" string')
    if spell_address(text) is not None:
        raise ValueError(f"the address {text} has no port")
    with suppress(ValueError):
        return str(UUID(text.strip()))
    host, _, port = text.rpartition(":")
    # Servers tell their addresses in one spelling.
    spelled = spell_address(host.strip("[]"))
    return text if spelled is None else join_host_port(spelled, int(port))
