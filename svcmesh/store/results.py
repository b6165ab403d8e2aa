"""What the consistent store answers, and how it refuses."""

from collections.abc import AsyncGenerator
from enum import StrEnum
from typing import Any, Final

from msgspec import Struct

from svcmesh.acl.resolver import REFUSALS
from svcmesh.errors import SvcmeshError
from svcmesh.raft.types import ServerId

NO_LEADER: Final = "No cluster leader"
"""Consul's words, which programs look for."""


class NoLeaderError(SvcmeshError):
    """There is no leader to ask, or not here, or no way to it. Nothing was done."""

    http_status = 500

    def __init__(self, leader: ServerId | None = None, *, cause: str = "") -> None:
        """`cause`: why no server can be asked, where that is known: there may be a leader then."""
        super().__init__(f"{NO_LEADER} can be reached: {cause}" if cause else NO_LEADER)
        self.cause = cause
        self.leader = leader
        """Who may be the leader; None when nobody is known."""

    @classmethod
    def told(cls, text: str) -> "NoLeaderError":
        """What another agent has met, by its text."""
        _, _, cause = text.partition(" can be reached: ")
        return cls(cause=cause)


class StoreError(SvcmeshError):
    """The store refused, in Consul's words; nothing was changed."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        # A server knows of a revoked token before we do.
        self.http_status = 403 if text.startswith(REFUSALS) else 500


class RateLimitedError(StoreError):
    """This agent has asked the servers more often than it may (`limits.rpc_rate`)."""

    def __init__(self) -> None:
        super().__init__("RPC rate limit exceeded: see limits.rpc_rate")
        self.http_status, self.bound = 429, "rpc-rate"


class ConsistencyMode(StrEnum):
    """How fresh a read is."""

    DEFAULT = "default"
    """By the leader on its lease: fresh as long as clocks run alike (`RaftConfig.lease_s`)."""
    CONSISTENT = "consistent"
    """By the leader, after a majority has confirmed that it still is."""
    STALE = "stale"
    """By any server, of what it knows."""


class ReadResult(Struct, frozen=True):
    """What was found, and how far it can be trusted."""

    index: int
    value: Any  # what msgpack carries
    has_leader: bool = True
    last_contact_ms: int = 0
    """How long ago the server that answered last heard its leader."""
    server: str = ""
    """Its name, if that was another agent; of a read that may be stale."""


class SavedSnapshot(Struct, frozen=True):
    """A snapshot file on its way."""

    index: int
    """Of the last entry in it."""
    has_leader: bool
    last_contact_ms: int
    """As of the server that made it."""
    size_bytes: int
    pieces: AsyncGenerator[bytes, None]
    """To be closed by whoever has it."""
