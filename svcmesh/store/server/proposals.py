"""Proposals and what becomes of them: those of one turn of the loop together, each answered once.

Which entry a proposal stands in is known when the log has taken it; its result when that entry is
applied, if it is still the one that was proposed.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from svcmesh.lib.loop.callbacks import Done, tell
from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.raft.types import LogEntry, LogIndex, ServerId, Term
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server.metrics import Sample

PROPOSAL_TIMEOUT_S: Final = 10.0
"""A proposal that is not applied so long is answered; it may still be."""

NO_INDEX: Final = LogIndex(0)


class Proposal(Struct):
    """A command, and who is told its result."""

    command: bytes
    done: Done
    metric: str
    """What the time until it is applied is a sample of; empty: of nothing."""
    began_at: float
    term: Term = Term(0)
    """In which it went into the log."""


class Proposals:
    """Whoever wants the result of a command: it, or why there is none, is told once."""

    def __init__(self, leader: Callable[[], ServerId | None], sample: Sample) -> None:
        """`leader` is for whoever loses its place in the log: whom to ask instead."""
        self._leader, self._sample = leader, sample
        self._loop = asyncio.get_running_loop()
        self._new: list[Proposal] = []
        self._logged: dict[LogIndex, Proposal] = {}
        """In the order of their age."""
        self._expiry: asyncio.TimerHandle | None = None

    def add(self, command: bytes, done: Done, metric: str = "") -> bool:
        """Note a proposal; whether it is the first since `take_new`."""
        self._new.append(Proposal(command, done, metric, self._loop.time()))
        return len(self._new) == 1

    def take_new(self) -> list[Proposal]:
        """Those that are to go into the log now."""
        new, self._new = self._new, []
        return new

    def refuse(self, proposed: list[Proposal]) -> None:
        """We do not lead: nothing was done."""
        for proposal in proposed:
            tell(proposal.done, NoLeaderError(self._leader()))

    def note_logged(self, proposed: list[Proposal], *, first: LogIndex, term: Term) -> None:
        """They are in the log now, from `first` on."""
        for index, proposal in enumerate(proposed, first):
            proposal.term = term
            self._logged[LogIndex(index)] = proposal
        if self._expiry is None:
            self._expiry = self._loop.call_later(PROPOSAL_TIMEOUT_S, self._expire)

    def note_applied(self, entry: LogEntry, result: object) -> None:
        """An entry is applied."""
        proposal = self._logged.pop(entry.index, None)
        if proposal is None:
            return
        if proposal.metric:
            self._sample(proposal.metric, (self._loop.time() - proposal.began_at) * 1000)
        is_ours = proposal.term == entry.term
        tell(proposal.done, result if is_ours else NoLeaderError(self._leader()))

    def fail_logged(self, why: str, *, after: LogIndex = NO_INDEX) -> None:
        """Answer those behind a place in the log: nobody here will learn what becomes of them."""
        said = f"{why} before the write was confirmed; it may still happen"
        for index in [index for index in self._logged if index > after]:
            tell(self._logged.pop(index).done, OutcomeUnknownError(said))

    def close(self, why: str) -> None:
        """Answer everybody."""
        if self._expiry is not None:
            self._expiry.cancel()
        self.refuse(self.take_new())
        self.fail_logged(why)

    def _expire(self) -> None:
        """Answer those that have waited too long."""
        self._expiry = None
        now = self._loop.time()
        for index, proposal in list(self._logged.items()):
            ends_at = proposal.began_at + PROPOSAL_TIMEOUT_S
            if now < ends_at:
                self._expiry = self._loop.call_at(ends_at, self._expire)
                return
            del self._logged[index]
            tell(
                proposal.done,
                OutcomeUnknownError(
                    "no majority of the servers has confirmed the write yet; it may still happen"
                ),
            )
