"""What is kept of a gossip pool from run to run: whom we knew in it, and what its clocks said."""

import json
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any, Final, NamedTuple

from gossip import Gossip
from gossip.serf.lamport import LamportTimes
from gossip.types import Address, Incarnation, MemberName, Peer
from svcmesh.cluster.lan.failed_members import (
    FailedMembersSnapshot,
    fallen_in,
    pack_fallen,
    recall,
    unpack_fallen,
)
from svcmesh.lib.disk.data_dir import DataDir, Plan

_CLOCKS: Final = ("member", "event", "query")


class PoolFiles(NamedTuple):
    """The files of one gossip pool in the data directory."""

    keyring: str
    peers: str
    clocks: str
    fallen: str


LAN_FILES: Final = PoolFiles(
    "serf/local.keyring", "serf/peers.json", "serf/clocks.json", "serf/fallen.json"
)
WAN_FILES: Final = PoolFiles(
    "serf/remote.keyring",
    "serf/wan-peers.json",
    "serf/wan-clocks.json",
    "serf/wan-fallen.json",
)


class PoolState:
    """What earlier runs knew of one gossip pool, and what this one keeps of it."""

    def __init__(
        self,
        data_dir: DataDir,
        files: PoolFiles,
        *,
        incarnation: Incarnation,
        rejoin_after_leave: bool,
        note_change: Callable[[], None],
    ) -> None:
        """Load; `note_change` is to be called when members have changed."""
        self._files, self.note_change = files, note_change
        self.incarnation = incarnation
        """The first to use."""
        self._gossip: Gossip | None = None
        self._peers, left_before = data_dir.load(files.peers, unpack_peers) or ([], False)
        self.clocks = data_dir.load(files.clocks, unpack_clocks)
        """The latest Lamport times that were seen; None when there was no earlier run."""
        stays = not left_before or rejoin_after_leave
        self.known_peers = list(self._peers) if stays else []
        """Members of the last run that had not left, to be looked for."""
        self.replays = self.clocks is not None and stays
        """Whether events that were missed while we were down are wanted."""
        self._peers_plan: Plan = {}
        self._fallen = data_dir.load(files.fallen, unpack_fallen) or FailedMembersSnapshot()
        self._fallen_revision: object = None
        self._fallen_plan: Plan = {}

    def follow(self, gossip: Gossip) -> None:
        """Keep from now on what our member of the pool knows."""
        self._gossip = gossip
        recall(gossip, self._fallen)

    def note_leave(self) -> None:
        """Our member has left the pool: the next one of this run begins with what it knew."""
        assert self._gossip is not None
        gossip, self._gossip = self._gossip, None
        self.known_peers, self.clocks = gossip.peers(), gossip.clocks
        self.incarnation = Incarnation(gossip.incarnation + 1)

    def counted(self) -> tuple[LamportTimes, Incarnation] | None:
        """What moves on without `note_change`; None while we are not in the pool."""
        return None if self._gossip is None else (self._gossip.clocks, self._gossip.incarnation)

    def plan(self, *, has_left: bool) -> Plan:
        """What is to be on disk now."""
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
            self._fallen_plan = {self._files.fallen: pack_fallen(fallen_in(gossip))}
        clocks = pack_clocks(gossip.clocks)
        return {self._files.clocks: clocks, **self._peers_plan, **self._fallen_plan}


def pack_peers(peers: list[Peer], *, has_left: bool) -> bytes:
    """The members to look for, and whether we have left the pool."""
    found = [
        {"name": peer.name, "host": peer.address.host, "port": peer.address.port} for peer in peers
    ]
    return json.dumps({"peers": found, "left": has_left}).encode()


def unpack_peers(raw: bytes) -> tuple[list[Peer], bool]:
    """Read `pack_peers`.

    Raises:
        ValueError: It is something else.
    """
    content = json.loads(raw)
    if not isinstance(content, dict) or not isinstance(content.get("peers"), list):
        raise ValueError("expected an object with a list of peers")
    return [_peer(peer) for peer in content["peers"]], bool(content.get("left"))


def pack_clocks(times: LamportTimes) -> bytes:
    """The latest Lamport times seen."""
    return json.dumps(dict(zip(_CLOCKS, times, strict=True))).encode()


def unpack_clocks(raw: bytes) -> LamportTimes:
    """Read `pack_clocks`.

    Raises:
        ValueError: It is something else.
    """
    content = json.loads(raw)
    if not isinstance(content, dict):
        raise ValueError("expected an object")
    times: list[Any] = [content.get(name) for name in _CLOCKS]  # checked below
    if not all(type(time) is int and time >= 0 for time in times):
        raise ValueError("expected the times of three clocks")
    return LamportTimes(*times)


def _peer(content: object) -> Peer:
    match content:
        case {"name": str(name), "host": str(host), "port": int(port)}:
            return Peer(MemberName(name), Address(str(ip_address(host)), port))
        case _:
            raise ValueError(f"not a peer: {content!r}")
