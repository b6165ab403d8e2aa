"""Gossip pool state that persists across restarts: known peers and Lamport clocks."""

import json
from collections.abc import Callable, Generator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, replace

from gossip import Gossip
from gossip.serf.lamport import LamportTimes
from gossip.types import Address, Incarnation, MemberName, Peer
from svcmesh.cluster.common.failed_members import (
    FailedMembersSnapshot,
    pack_failed_members,
    restore_failed_members,
    snapshot_failed_members,
    unpack_failed_members,
)
from svcmesh.cluster.common.join_rules import PeerUse
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir, FileChanges

_CLOCKS: Final = ("member", "event", "query")

UNKNOWN_PEERS: Final = "unknown-peers"
"""A placeholder name for the peers lost with a damaged peers file. `force-leave` can remove it."""

REJOIN_ADVICE: Final = (
    "It has left its cluster, and does not contact its former peers. To rejoin, run "
    "`svcmesh join ADDRESS` with the address of any running agent, or list one in retry_join."
)


class PoolFiles(NamedTuple):
    """The files of one gossip pool in the data directory."""

    keyring: str
    peers: str
    clocks: str
    fallen: str
    address: str


LAN_FILES: Final = PoolFiles(
    "serf/local.keyring",
    "serf/peers.json",
    "serf/clocks.json",
    "serf/fallen.json",
    "serf/address.json",
)
WAN_FILES: Final = PoolFiles(
    "serf/remote.keyring",
    "serf/wan-peers.json",
    "serf/wan-clocks.json",
    "serf/wan-fallen.json",
    "serf/wan-address.json",
)


class Presence(Struct, frozen=True):
    """Which of the saved peers were alive, and when. See `lan/vanished.py`."""

    at_utc: int
    excused: list[str]
    """The peers that need not return: those that had failed, and all clients after a clean stop."""
    server_tags: dict[str, dict[str, str]]
    """The other servers' gossip tags, by name."""


class SavedPeers(NamedTuple):
    """The content of a pool's peers file. `PoolState` describes the sets of names."""

    peers: list[Peer]
    has_left: bool = False
    servers: frozenset[str] = frozenset()
    undialed: frozenset[str] = frozenset()
    node_ids: Mapping[MemberName, str] = MappingProxyType({})
    """The node IDs of `peers`. Releases before 1.4.0 did not save them."""
    join_digest: str = ""
    """If a signal made the agent leave, `PoolState.set_join_digest`'s value at that time."""
    presence: Presence | None = None
    """Saved by servers, for the LAN pool."""
    is_last: bool = False
    """See `PoolState.is_last`. Releases before 2.1.0 ignore it."""


class PoolState:
    """Loads a gossip pool's persisted state and produces the files that update it."""

    def __init__(
        self,
        data_dir: DataDir,
        files: PoolFiles,
        *,
        incarnation: Incarnation,
        rejoin_after_leave: bool,
        note_change: Callable[[], None],
    ) -> None:
        """Load the state from `data_dir`. The pool calls `note_change` when members change."""
        self._files, self.note_change = files, note_change
        self.incarnation = incarnation
        """The incarnation number to start with."""
        self._gossip: Gossip | None = None
        self._saved = saved = _load_peers(data_dir, files.peers)
        self.clocks = data_dir.load(files.clocks, unpack_clocks)
        """The latest Lamport times that were seen; None when there was no earlier run."""
        self._stays = stays = not saved.has_left or rejoin_after_leave
        self.known_peers = list(saved.peers) if stays else []
        """Peers from the previous run to reconnect to."""
        self.server_addresses = {
            peer.name: peer.address for peer in saved.peers if peer.name in saved.servers
        }
        """The servers' last addresses, even after a leave or once gossip no longer dials them."""
        self.node_ids = saved.node_ids
        """The node IDs of `known_peers`, by name."""
        self.servers: set[str] = set()
        """The LAN members that are or may be servers, and have not left."""
        self.undialed: set[str] = set()
        """The LAN members from before this agent left, until it has a complete catalog again.

        They are not contacted, because the host may have been moved to another cluster.
        """
        self.fallback_peers = list(saved.peers) if saved.join_digest and not stays else []
        """The undialed peers that may be contacted after all, if no join address responds."""
        self._ignores_fallback_peers = False
        self._join_digest = saved.join_digest
        self._is_leave_explicit = False
        if files is LAN_FILES:
            self.servers.update(saved.servers)
            self.undialed.update(saved.undialed, () if stays else (p.name for p in saved.peers))
        self.former_names = sorted({p.name for p in saved.peers} | self.servers | self.undialed)
        """All members that earlier runs knew, however the agent was stopped."""
        self.is_last = saved.is_last
        """Whether `force-leave` has removed this agent's last peer, and none has appeared since."""
        self.replays = self.clocks is not None and stays
        """Whether to replay the events that this agent missed while it was down."""
        self.former_presence = saved.presence if stays else None
        """Which of `known_peers` were alive at the end of the previous run, if that was saved."""
        self.presence: Callable[[], Presence | None] = lambda: self.former_presence
        """Returns the value to save for the next run."""
        self._peers_plan: FileChanges = {}
        self._fallen = data_dir.load(files.fallen, unpack_failed_members) or FailedMembersSnapshot()
        self._fallen_revision: object = None
        self._fallen_plan: FileChanges = {}
        self.former_address = data_dir.load(files.address, _unpack_address)
        """This agent's address when an earlier run last had peers, or None."""
        self._address_plan: FileChanges = {}

    @property
    def peer_use(self) -> PeerUse:
        """Whether this run may dial the peers of the previous run."""
        if self.fallback_peers and not self._ignores_fallback_peers:
            return PeerUse.FALLBACK
        return PeerUse.DIALED if self.known_peers else PeerUse.NONE

    def set_join_digest(self, digest: str) -> None:
        """Identify the configured cluster, or pass "" if no former peer is ever to be contacted.

        A change means that the host may have been moved, so it discards `fallback_peers`.
        """
        if digest != self._join_digest:
            self._join_digest, self.fallback_peers = digest, []

    def note_explicit_leave(self) -> None:
        """Record that an operator has requested the leave, so that the next run dials no peer."""
        self._is_leave_explicit, self.fallback_peers = True, []

    def ignore_fallback_peers(self) -> None:
        """Keep this run from dialing `fallback_peers`, but still save them for the next one."""
        self._ignores_fallback_peers = True

    def forget_fallback_peers(self) -> None:
        self.fallback_peers = []

    def use_fallback_peers(self) -> None:
        """Make `fallback_peers` the `known_peers`, except those that `force-leave` has removed."""
        self.known_peers = [peer for peer in self.fallback_peers if peer.name in self.undialed]
        self.undialed.difference_update(peer.name for peer in self.known_peers)
        self.fallback_peers = []

    def peers_to_dial(self, own: Address) -> list[Peer]:
        """Return `known_peers` for an agent whose current address is `own`.

        A peer that used to have that address may have swapped addresses with this agent, so it is
        dialed at this agent's former address.
        """
        return [
            Peer(peer.name, self.former_address or own) if peer.address == own else peer
            for peer in self.known_peers
        ]

    def note_joined(self, own: Address) -> None:
        """Record that peers know this agent at the address `own`."""
        self._address_plan = {self._files.address: json.dumps(own).encode()}

    def follow(self, gossip: Gossip) -> None:
        """Restore failed members into `gossip`, and persist its state from now on."""
        self._gossip = gossip
        if not (self._stays or self.fallback_peers):
            # The agent is in no cluster. If it joins one, it copies that cluster's failed members.
            self._fallen = replace(self._fallen, failed=[])
        restore_failed_members(gossip, self._fallen)

    def note_leave(self) -> None:
        """Record that this agent left the pool, keeping peers and clocks for a later rejoin."""
        assert self._gossip is not None
        gossip, self._gossip = self._gossip, None
        self.known_peers, self.node_ids = gossip.peers(), gossip.identities()
        self.clocks = gossip.clocks
        self.incarnation = Incarnation(gossip.incarnation + 1)

    def counted(self) -> tuple[LamportTimes, Incarnation] | None:
        """Return the Lamport clocks and incarnation, or None if this agent is not in the pool.

        These values advance without a call to `note_change`.
        """
        return None if self._gossip is None else (self._gossip.clocks, self._gossip.incarnation)

    def plan(self, *, has_left: bool) -> Generator[None, None, FileChanges]:
        """Return the contents to write to the pool's state files, by path, in time slices.

        The peers file is omitted until the peers change or this agent leaves. The result is empty
        while this agent is not in the pool. Only one call may be in progress at a time.
        """
        if self._gossip is None:
            return {}
        gossip = self._gossip
        peers, servers, undialed = gossip.peers(), frozenset(self.servers), frozenset(self.undialed)
        yield
        # A member that has changed since the last step causes another save.
        known_ids = gossip.identities()
        yield
        node_ids = {name: node_id for name, _ in peers if (node_id := known_ids.get(name))}
        if self.fallback_peers:
            # The agent has not been in a pool since its leave, so the next run has the same choice.
            peers, node_ids, has_left = self.fallback_peers, dict(self.node_ids), True
        join_digest = self._join_digest if has_left and not self._is_leave_explicit else ""
        presence = self.presence() if peers else None
        saved = SavedPeers(
            peers, has_left, servers, undialed, node_ids, join_digest, presence, self.is_last
        )
        if saved != self._saved:
            yield
            self._saved, self._peers_plan = saved, {self._files.peers: pack_peers(saved)}
        yield
        failed, reconciler = [member.name for member, _ in gossip.failed()], gossip.reconciler
        revision = (
            gossip.accusation_count,
            failed,
            reconciler.removals.revision,
            reconciler.is_in_use,
        )
        if revision != self._fallen_revision:
            self._fallen_revision = revision
            self._fallen_plan = {
                self._files.fallen: pack_failed_members(snapshot_failed_members(gossip))
            }
        clocks = pack_clocks(gossip.clocks)
        return {
            self._files.clocks: clocks,
            **self._peers_plan,
            **self._fallen_plan,
            **self._address_plan,
        }


def _load_peers(data_dir: DataDir, name: str) -> SavedPeers:
    """Read a peers file. Replace a damaged one with a file that still shows there was a cluster."""
    if data_dir.load(name, bytes) is None:
        return SavedPeers([])
    saved = data_dir.load(name, unpack_peers)
    if saved is None:
        saved = SavedPeers([], servers=frozenset([UNKNOWN_PEERS]))
        # A full disk must not prevent the start.
        with suppress(StorageError):
            data_dir.commit({name: pack_peers(saved)})
    return saved


def pack_peers(saved: SavedPeers) -> bytes:
    """Encode a peers file as JSON."""
    peers = [{"name": name, "host": host, "port": port} for name, (host, port) in saved.peers]
    names = {"servers": sorted(saved.servers), "undialed": sorted(saved.undialed)}
    content = {"peers": peers, "left": saved.has_left, **names, "ids": dict(saved.node_ids)}
    if saved.is_last:
        content["last"] = True
    if saved.join_digest:
        content["join_digest"] = saved.join_digest
    if saved.presence is not None:
        content["presence"] = asdict(saved.presence)
    try:
        return msgspec.json.encode(content)
    except UnicodeEncodeError:
        # A member's name need not be valid UTF-8. This encoder escapes it, but is much slower.
        return json.dumps(content).encode()


def unpack_peers(raw: bytes) -> SavedPeers:
    """Decode the output of `pack_peers`. Raise ValueError if it is malformed."""
    content = json.loads(raw)
    if not isinstance(content, dict) or not isinstance(content.get("peers"), list):
        raise ValueError("expected an object with a list of peers")
    peers = [_peer(peer) for peer in content["peers"]]
    # Files of earlier releases do not list the servers, so any peer may be one.
    servers = _names(content.get("servers", [peer.name for peer in peers]))
    undialed, node_ids = _names(content.get("undialed", [])), content.get("ids", {})
    if not isinstance(node_ids, dict) or not all(isinstance(one, str) for one in node_ids.values()):
        raise ValueError("expected an object with node IDs")
    has_left, join_digest = bool(content.get("left")), str(content.get("join_digest", ""))
    presence = msgspec.convert(content.get("presence"), Presence | None)
    is_last = bool(content.get("last"))
    return SavedPeers(peers, has_left, servers, undialed, node_ids, join_digest, presence, is_last)


def _names(content: object) -> frozenset[str]:
    if not isinstance(content, list) or not all(isinstance(name, str) for name in content):
        raise ValueError("expected a list of node names")
    return frozenset(content)


def pack_clocks(times: LamportTimes) -> bytes:
    """Encode the member, event and query Lamport clocks as JSON."""
    return json.dumps(dict(zip(_CLOCKS, times, strict=True))).encode()


def unpack_clocks(raw: bytes) -> LamportTimes:
    """Decode the output of `pack_clocks`. Raise ValueError if it is malformed."""
    content = json.loads(raw)
    if not isinstance(content, dict):
        raise ValueError("expected an object")
    times: list[Any] = [content.get(name) for name in _CLOCKS]  # checked below
    if not all(type(time) is int and time >= 0 for time in times):
        raise ValueError("expected three Lamport times")
    return LamportTimes(*times)


def _unpack_address(raw: bytes) -> Address:
    match json.loads(raw):
        case [str(host), int(port)]:
            return Address(str(ip_address(host)), port)
        case _:
            raise ValueError("expected a host and a port")


def _peer(content: object) -> Peer:
    match content:
        case {"name": str(name), "host": str(host), "port": int(port)}:
            return Peer(MemberName(name), Address(str(ip_address(host)), port))
        case _:
            raise ValueError(f"invalid saved peer: {content!r}")
