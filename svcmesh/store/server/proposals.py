"""Batches Raft proposals and delivers exactly one result for each.

A proposal gets its index when it is appended to the log. It gets its result when that index is
applied, provided that another leader has not replaced the entry.
"""

import asyncio
from typing import Final

from msgspec import Struct

from svcmesh.lib.loop.callbacks import Done, invoke_callback
from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.raft.types import LogEntry, LogIndex, Term
from svcmesh.store.results import MAY_HAPPEN, NoLeaderError
from svcmesh.store.server.metrics import Sample

PROPOSAL_TIMEOUT_S: Final = 10.0
"""A proposal not applied within this time fails with an unknown outcome."""

NO_INDEX: Final = LogIndex(0)


class Proposal(Struct):
    """A proposed command and the callback that receives its result."""

    command: bytes
    done: Done
    metric: str
    """The metric for the time until the command is applied, or empty for none."""
    began_at: float
    term: Term = Term(0)
    """The term in which the command was appended to the log."""


class Proposals:
    """Tracks pending proposals and calls each one's callback once with a result or error."""

    def __init__(self, sample: Sample) -> None:
        self._sample = sample
        self._loop = asyncio.get_running_loop()
        self._new: list[Proposal] = []
        self._logged: dict[LogIndex, Proposal] = {}
        """Proposals that are in the log but not yet applied, oldest first."""
        self._expiry: asyncio.TimerHandle | None = None

    def add(self, command: bytes, done: Done, metric: str = "") -> bool:
        """Queue a proposal. Return True if it is the first of a new batch."""
        self._new.append(Proposal(command, done, metric, self._loop.time()))
        return len(self._new) == 1

    def drain_new(self) -> list[Proposal]:
        """Remove and return the queued proposals that are not yet in the log."""
        new, self._new = self._new, []
        return new

    def reject(self, proposed: list[Proposal]) -> None:
        """Fail proposals that were never appended to the log with `NoLeaderError`."""
        for proposal in proposed:
            invoke_callback(proposal.done, NoLeaderError())

    def record_appended(self, proposed: list[Proposal], *, first: LogIndex, term: Term) -> None:
        """Record that `proposed` were appended to the log, starting at index `first`."""
        for index, proposal in enumerate(proposed, first):
            proposal.term = term
            self._logged[LogIndex(index)] = proposal
        if self._expiry is None:
            self._expiry = self._loop.call_later(PROPOSAL_TIMEOUT_S, self._expire)

    def handle_applied(self, entry: LogEntry, result: object) -> None:
        """Deliver an applied entry's result, or `NoLeaderError` if the proposal was overwritten."""
        proposal = self._logged.pop(entry.index, None)
        if proposal is None:
            return
        if proposal.metric:
            self._sample(proposal.metric, (self._loop.time() - proposal.began_at) * 1000)
        is_same_entry = proposal.term == entry.term
        invoke_callback(proposal.done, result if is_same_entry else NoLeaderError())

    def fail_logged(self, reason: str, *, after: LogIndex = NO_INDEX) -> None:
        """Fail the proposals at indexes greater than `after` with `OutcomeUnknownError`."""
        message = f"{reason} before the write was confirmed; it {MAY_HAPPEN}"
        for index in [index for index in self._logged if index > after]:
            invoke_callback(self._logged.pop(index).done, OutcomeUnknownError(message))

    def close(self, reason: str) -> None:
        """Fail all pending proposals."""
        if self._expiry is not None:
            self._expiry.cancel()
        self.reject(self.drain_new())
        self.fail_logged(reason)

    def _expire(self) -> None:
        """Fail the proposals in the Raft log that have waited for `PROPOSAL_TIMEOUT_S`."""
        self._expiry = None
        now = self._loop.time()
        for index, proposal in list(self._logged.items()):
            ends_at = proposal.began_at + PROPOSAL_TIMEOUT_S
            if now < ends_at:
                self._expiry = self._loop.call_at(ends_at, self._expire)
                return
            del self._logged[index]
            invoke_callback(
                proposal.done,
                OutcomeUnknownError(
                    f"timed out waiting for a quorum to confirm the write; it {MAY_HAPPEN}"
                ),
            )
