"""Results, errors and consistency modes of the Raft state store."""

from collections.abc import AsyncGenerator
from enum import StrEnum
from typing import Final

from msgspec import Struct

from svcmesh.acl.resolver import DENIAL_PREFIXES
from svcmesh.errors import SvcmeshError
from svcmesh.store.state import CommandAnswer
from svcmesh.store.state.commands import Command

NO_LEADER: Final = "No cluster leader"
"""Consul's error text, which clients match on."""
MAY_HAPPEN: Final = "may have happened or may still happen"
"""Part of the text of every error about a write with an unknown outcome."""


class NoLeaderError(SvcmeshError):
    """No leader is known or reachable. The request was not executed."""

    http_status = 500

    def __init__(self, *, cause: str = "") -> None:
        """Create the error, with Consul's "No cluster leader" text.

        Pass `cause` if this agent cannot reach the servers, to say why. The servers may then have a
        leader after all, so the message says that no leader "can be reached".
        """
        super().__init__(f"{NO_LEADER} can be reached: {cause}" if cause else NO_LEADER)
        self.cause = cause

    @classmethod
    def from_message(cls, text: str) -> NoLeaderError:
        """Rebuild the error from the message that another agent returned."""
        _, _, cause = text.partition(" can be reached: ")
        return cls(cause=cause)


class StoreError(SvcmeshError):
    """The store rejected a request, and nothing was changed. Uses Consul's text if any."""

    http_status = 500

    @staticmethod
    def from_message(text: str) -> StoreError:
        """Rebuild the error from the message with which a server rejected a request.

        The response has no code that identifies a denial, so the text decides.
        """
        return StoreDeniedError(text) if text.startswith(DENIAL_PREFIXES) else StoreError(text)


class StoreDeniedError(StoreError):
    """A server denied the request's token. It may know of a revocation before this agent does."""

    http_status = 403


class RateLimitedError(StoreError):
    """This agent exceeded its rate limit for RPCs to servers (`limits.rpc_rate`)."""

    def __init__(self) -> None:
        super().__init__("RPC rate limit exceeded: see limits.rpc_rate")
        self.http_status, self.bound = 429, "rpc-rate"


def result_of[Result](_: Command[Result], answer: CommandAnswer) -> Result:
    """Return the result in the state machine's response to a command.

    Raises:
        StoreError: The command was rejected.
    """
    verdict, value = answer
    if verdict == "error":
        raise StoreError.from_message(value)
    result: Result = value
    return result


class ConsistencyMode(StrEnum):
    """The consistency mode of a read, as in Consul."""

    DEFAULT = "default"
    """Served by the leader under its lease.

    Current if clock drift is bounded (`RaftConfig.lease_s`).
    """
    CONSISTENT = "consistent"
    """Served by the leader after a quorum has confirmed its leadership."""
    STALE = "stale"
    """Served by any server from its local state."""


class ReadResult[Result](Struct, frozen=True):
    """The value and index that a read returned, with metadata about its staleness."""

    index: int
    value: Result
    has_leader: bool = True
    last_contact_ms: int = 0
    """Time since the responding server last heard from the leader."""
    server: str = ""
    """For a stale read served by another agent, that server's name."""


class SavedSnapshot(Struct, frozen=True):
    """A snapshot archive that is being streamed, with its metadata."""

    index: int
    """The index of the last log entry in the snapshot."""
    has_leader: bool
    last_contact_ms: int
    """Leader contact as seen by the server that created the snapshot."""
    size_bytes: int
    pieces: AsyncGenerator[bytes]
    """The archive's chunks. The consumer must close the generator."""
