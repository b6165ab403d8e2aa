"""Gossip pool state that persists across restarts: known peers and Lamport clocks."""

import json
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any, Final, NamedTuple

from gossip import Gossip
from gossip.serf.lamport import LamportTimes
from gossip.types import Address, Incarnation, MemberName, Peer
from svcmesh.cluster.lan.failed_members import (
    FailedMembersSnapshot,
    pack_failed_members,
    restore_failed_members,
    snapshot_failed_members,
    unpack_failed_members,
)
from svcmesh.lib.disk.data_dir import DataDir, FileChanges

_CLOCKS: Final = ("member", "event", "query")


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
        self._peers, left_before = data_dir.load(files.peers, unpack_peers) or ([], False)
        self.clocks = data_dir.load(files.clocks, unpack_clocks)
        """The latest Lamport times that were seen; None when there was no earlier run."""
        stays = not left_before or rejoin_after_leave
        self.known_peers = list(self._peers) if stays else []
        """Peers from the previous run to reconnect to."""
        self.replays = self.clocks is not None and stays
        """Whether to replay the events that this agent missed while it was down."""
        self._peers_plan: FileChanges = {}
        self._fallen = data_dir.load(files.fallen, unpack_failed_members) or FailedMembersSnapshot()
        self._fallen_revision: object = None
        self._fallen_plan: FileChanges = {}
        self.former_address = data_dir.load(files.address, _unpack_address)
        """This agent's address when an earlier run last had peers, or None."""
        self._address_plan: FileChanges = {}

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
        restore_failed_members(gossip, self._fallen)

    def note_leave(self) -> None:
        """Record that this agent left the pool, keeping peers and clocks for a later rejoin."""
        assert self._gossip is not None
        gossip, self._gossip = self._gossip, None
        self.known_peers, self.clocks = gossip.peers(), gossip.clocks
        self.incarnation = Incarnation(gossip.incarnation + 1)

    def counted(self) -> tuple[LamportTimes, Incarnation] | None:
        """Return the Lamport clocks and incarnation, or None if this agent is not in the pool.

        These values advance without a call to `note_change`.
        """
        return None if self._gossip is None else (self._gossip.clocks, self._gossip.incarnation)

    def plan(self, *, has_left: bool) -> FileChanges:
        """Return the contents to write to the pool's state files, by path.

        The peers file is omitted until the peers change or this agent leaves. The result is empty
        while this agent is not in the pool.
        """
        if self._gossip is None:
            return {}
        gossip = self._gossip
        peers = gossip.peers()
        if has_left or peers != self._peers:
            self._peers = peers
            self._peers_plan = {self._files.peers: pack_peers(peers, has_left=has_left)}
        revision = gossip.accusation_count, [member.name for member, _ in gossip.failed()]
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


def pack_peers(peers: list[Peer], *, has_left: bool) -> bytes:
    """Encode the peers to reconnect to, and whether this agent has left the pool, as JSON."""
    found = [
        {"name": peer.name, "host": peer.address.host, "port": peer.address.port} for peer in peers
    ]
    return json.dumps({"peers": found, "left": has_left}).encode()


def unpack_peers(raw: bytes) -> tuple[list[Peer], bool]:
    """Decode the output of `pack_peers`. Raise ValueError if it is malformed."""
    content = json.loads(raw)
    if not isinstance(content, dict) or not isinstance(content.get("peers"), list):
        raise ValueError("expected an object with a list of peers")
    return [_peer(peer) for peer in content["peers"]], bool(content.get("left"))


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
