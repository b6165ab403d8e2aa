"""Anti-entropy: every one to three seconds, compare the catalog with a random peer and repair it.

| message        | reply                                                                        |
|----------------|------------------------------------------------------------------------------|
| `Compare`      | `Same`, or `Buckets`                                                         |
| `Buckets`      | `Summaries` of the buckets that differ, within a byte budget                 |
| `Summaries`    | `Wants` for missing records; local `Summaries` unless it is itself a reply   |
| `Wants`        | `Pages` within a byte budget; the requester asks for more as they arrive     |
| `WantExternal` | `ExternalPage`                                                               |

A round starts with `Compare` and ends with `Same`, or when there is nothing left to fetch. A
difference that cannot be repaired (`ignored_differences.py`) is treated as agreement.
"""

from collections.abc import Callable, Sequence
from math import inf
from random import Random

from msgspec import Struct, field

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.digest import BUCKETS, Item
from svcmesh.catalog.replica.entries import HASH_MASK, Origin
from svcmesh.catalog.replica.ignored_differences import IgnoredDifferences
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import (
    FROM_THE_START,
    Buckets,
    CatalogMessage,
    Compare,
    ExternalPage,
    Page,
    Pages,
    Same,
    Summaries,
    Summary,
    SyncPhase,
    Want,
    WantExternal,
    Wants,
)
from svcmesh.catalog.replica.paging import PAGE_BYTES, size_bytes
from svcmesh.catalog.replica.peer_consistency import ConsistencyTracker, item_of
from svcmesh.catalog.replica.syncing import SyncState

WANTS_MAX = 256
"""Maximum number of origins requested in one message."""

RETRY_AFTER_S = 0.5
"""A reply that takes longer is treated as lost at the next opportunity to send a request."""

PULL_MAX = 4096
"""Maximum number of origins in one pull. The next round finds the rest."""

UNKNOWN_NODES_WAIT_S = 0.2
"""Time to wait for gossip to report unknown nodes.

This is enough even in a large pool, but gossip never reports members that failed before this agent
joined.
"""


class _Round(Struct):
    """The state of the anti-entropy round in progress with one peer."""

    peer: str
    began_at: float
    deadline_at: float
    fingerprint: int
    """The local fingerprint, as sent to the peer."""
    is_confirmation: bool = False
    peer_fingerprint: int = 0
    """The peer's fingerprint, once its buckets have arrived."""
    phase: SyncPhase | None = None
    """The peer's sync phase. None until its buckets arrive; until then, summaries are stale."""
    differing_buckets: int = 0


class _Pull(Struct):
    """The records still to be fetched from one peer, with one request in flight at a time."""

    deadline_at: float
    summaries: dict[Item, Summary] = field(default_factory=dict)
    """The peer's latest summary for each writer of which it has records to fetch."""
    requested: tuple[Want, ...] = ()
    """The last request. Repeating it would return the same records."""
    requested_at: float = -inf
    adopted: set[Origin] = field(default_factory=set)
    """Origins refetched in full because content differed at the same version; once per pull."""
    loose_after: dict[tuple[bool, Origin], int] = field(default_factory=dict)
    """For each writer, the highest sequence received, where out-of-order fetching resumes."""
    phase: SyncPhase | None = None
    """The peer's sync phase, set only if `summaries` covers every difference.

    Finishing the pull then counts as agreement, even if the peer has received more records since.
    """


class AntiEntropy:
    """Both sides of the anti-entropy protocol. Messages go out through `send(peer, message)`."""

    def __init__(
        self,
        config: ReplicaConfig,
        state: ReplicaState,
        *,
        send: Callable[[str, CatalogMessage], None],
        progress: SyncState,
        now: float,
        rng: Random,
    ) -> None:
        self.agreements = ConsistencyTracker()
        self.to_confirm: str | None = None
        """A peer to compare with next, to confirm that a repair is complete."""
        self.comparisons = 0
        self.rebuilds = 0
        self._config, self._state, self._send, self._rng = config, state, send, rng
        self._progress = progress
        self._ignored = IgnoredDifferences()
        self._round: _Round | None = None
        self._pulls: dict[str, _Pull] = {}
        self._unknown_nodes: frozenset[NodeId] = frozenset()
        """Nodes for which a peer has records but that are not in the local member table."""
        self._unknown_nodes_at = now

    def is_idle(self, *, now: float) -> bool:
        """Return whether no recent request is still waiting for a reply."""
        return (self._round is None or now >= self._round.began_at + RETRY_AFTER_S) and not any(
            now - pull.requested_at < RETRY_AFTER_S for pull in self._pulls.values()
        )

    def start_round(self, peer: str, *, now: float) -> None:
        """Start an anti-entropy round by sending the hash of the local catalog to `peer`."""
        fingerprint = self._state.digest.total
        deadline_at = now + self._config.reply_timeout_s
        self._round = _Round(
            peer, now, deadline_at, fingerprint, is_confirmation=peer == self.to_confirm
        )
        self.to_confirm = None
        self.comparisons += 1
        self._send(
            peer,
            Compare(
                fingerprint, self._ignored.ignored_for(fingerprint, now=now), self._progress.phase
            ),
        )

    def forget_peer(self, peer: str) -> None:
        """Stop fetching records from `peer`, and discard the results of comparisons with it."""
        self._pulls.pop(peer, None)
        self.agreements.forget(peer)

    def expire_pulls(self, *, now: float) -> None:
        """Stop fetching records from peers that did not reply in time."""
        self._pulls = {peer: pull for peer, pull in self._pulls.items() if now < pull.deadline_at}

    # -- comparing --------------------------------------------------------------------------

    def handle_compare(self, peer: str, message: Compare, *, now: float) -> None:
        """Reply to a peer's catalog hash: `Same` if it agrees, otherwise the per-bucket hashes.

        A difference that the peer lists as having no records to exchange counts as agreement.
        """
        digest, phase = self._state.digest, self._progress.phase
        self._progress.note_phase(message.phase)
        is_same = message.fingerprint == digest.total or digest.total in message.settled
        if is_same:
            self.agreements.note_same(peer, now=now)
        self._send(peer, Same(phase) if is_same else Buckets(tuple(digest.buckets), phase))

    def handle_same(self, peer: str, message: Same, *, now: float) -> None:
        """Finish the anti-entropy round with a peer that reported a matching catalog hash."""
        if self._is_in_round_with(peer, now):
            self._end_round(peer, message.phase, now=now)

    def handle_buckets(self, peer: str, message: Buckets, *, now: float) -> None:
        """Send the peer summaries of the catalog's hash buckets that differ from the peer's.

        If none differ, the anti-entropy round ends. A reply outside a round is ignored.
        """
        if not self._is_in_round_with(peer, now):
            return
        local_hashes = self._state.digest.buckets
        differing = [n for n in range(BUCKETS) if message.hashes[n] != local_hashes[n]]
        if not differing:
            self._end_round(peer, message.phase, now=now)
            return
        assert self._round is not None
        self._progress.note_phase(message.phase)
        self._round.phase = message.phase
        self._round.peer_fingerprint = sum(message.hashes) & HASH_MASK
        self._round.differing_buckets = len(differing)
        self.agreements.note_different(peer, len(differing), now=now)
        # Start at a random bucket, so that a large bucket cannot starve the others.
        first = self._rng.randrange(len(differing))
        self._send(peer, self._summaries(differing[first:] + differing[:first], is_answer=False))

    def handle_summaries(self, peer: str, message: Summaries, *, now: float) -> None:
        """Request missing records from the peer, and send local summaries if it asked."""
        unknown_nodes: frozenset[NodeId] = frozenset()
        if message.buckets:
            unknown_nodes = self._note_versions(peer, message, now=now)
            if not message.is_answer:
                self._send(peer, self._summaries(message.buckets, is_answer=True))
        pull = self._pulls.get(peer)
        is_waiting = pull is not None and now - pull.requested_at < RETRY_AFTER_S
        if pull is None or not is_waiting:
            pull = _Pull(now)
        needs_rebuild = False
        for summary in message.summaries:
            self._state.check_epoch_conflict(summary)
            if summary.is_external:
                needs_rebuild |= self._state.external.needs_rebuild(summary)
            self._note_summary(pull, summary, now=now)
        if needs_rebuild:
            want = self._state.external.start_rebuild(peer, now=now)
            if want is not None:
                self.rebuilds += 1
                self._send(peer, want)
        answered_round = None if needs_rebuild else self._round_answered(peer, message, now=now)
        # Every differing bucket was compared, so the pull covers all missing records.
        is_all = (
            answered_round is not None and len(message.buckets) >= answered_round.differing_buckets
        )
        phase = None
        if answered_round is not None and is_all and len(pull.summaries) < PULL_MAX:
            phase = answered_round.phase if self._are_no_members(unknown_nodes, now=now) else None
        if pull.summaries:
            if phase is not None:
                pull.phase = phase
            # If a request is in flight, the pull continues when its reply arrives.
            if not is_waiting:
                self._continue_pull(peer, pull, now=now)
        elif answered_round is not None:
            # Nothing is missing locally in the compared buckets; the peer is behind.
            if phase is not None:
                self._progress.note_agreement(peer, phase, now=now)
            if is_all:
                self._ignored.note(
                    answered_round.fingerprint, answered_round.peer_fingerprint, now=now
                )
            if not answered_round.is_confirmation or phase is None:
                self.to_confirm = peer
            self._round = None

    def _round_answered(self, peer: str, message: Summaries, *, now: float) -> _Round | None:
        """Return the current round if these summaries are its reply, otherwise None."""
        round_ = self._round
        if round_ is None or not (message.is_answer and self._is_in_round_with(peer, now)):
            return None
        return None if round_.phase is None else round_

    def _note_versions(self, peer: str, message: Summaries, *, now: float) -> frozenset[NodeId]:
        """Record how the peer's record versions differ from the local ones, for status reports.

        Return the IDs of the nodes that the peer has records of but that are not in the local
        member table.
        """
        local = [summary for bucket in message.buckets for summary in self._state.summaries(bucket)]
        comparable = [
            summary for summary in message.summaries if self._state.is_comparable(summary)
        ]
        self.agreements.note_versions(peer, local, comparable, now=now)
        if len(comparable) == len(message.summaries):
            return frozenset()
        known = {summary.origin for summary in comparable}
        return frozenset(
            summary.origin.node_id for summary in message.summaries if summary.origin not in known
        )

    def _are_no_members(self, unknown_nodes: frozenset[NodeId], *, now: float) -> bool:
        """Return whether the nodes that only a peer has records of can be ignored.

        That is so if there are none, or if the same set has been missing from the member table for
        `UNKNOWN_NODES_WAIT_S`, which gives gossip time to report them. A different set restarts the
        wait.
        """
        if unknown_nodes != self._unknown_nodes:
            self._unknown_nodes, self._unknown_nodes_at = unknown_nodes, now
        return not unknown_nodes or now - self._unknown_nodes_at >= UNKNOWN_NODES_WAIT_S

    def _summaries(self, buckets: Sequence[int], *, is_answer: bool) -> Summaries:
        covered: list[int] = []
        summaries: list[Summary] = []
        for bucket in buckets:
            if covered and len(summaries) * PAGE_BYTES > self._config.page_bytes:
                break
            covered.append(bucket)
            summaries += self._state.summaries(bucket)
        return Summaries(tuple(covered), tuple(summaries), is_answer)

    def _is_in_round_with(self, peer: str, now: float) -> bool:
        return (
            self._round is not None and self._round.peer == peer and now < self._round.deadline_at
        )

    def _end_round(self, peer: str, phase: SyncPhase, *, now: float) -> None:
        self._round = None
        self.agreements.note_same(peer, now=now)
        self._progress.note_agreement(peer, phase, now=now)

    # -- pulling ----------------------------------------------------------------------------

    def handle_answer(self, peer: str, pages: Sequence[Page], *, now: float) -> list[Page]:
        """Apply the pages of records that a peer sent, and request any that are still missing.

        Return the pages that contained new data.
        """
        new_pages = self._state.apply(pages, now=now)
        if new_pages:
            self._progress.note_progress(now=now)
        pull = self._pulls.get(peer)
        if pull is not None:
            for page in pages:
                key = (page.is_external, page.origin)
                pull.loose_after[key] = max(page.through, pull.loose_after.get(key, 0))
            self._continue_pull(peer, pull, now=now)
        return new_pages

    def handle_external_page(self, peer: str, answer: ExternalPage, *, now: float) -> None:
        """Apply one page of a full transfer of external records, and request the next."""
        before = self._state.digest.total
        want = self._state.external.apply_external_page(peer, answer, now=now)
        if want is not None:
            self._progress.note_progress(now=now)
            self._send(peer, want)
        elif self._state.digest.total != before:
            self._compare_again(peer, now=now)

    def _note_summary(self, pull: _Pull, summary: Summary, *, now: float) -> None:
        key = item_of(summary)
        if self._state.want(summary, loose_after=0, now=now) is None:
            pull.summaries.pop(key, None)
        elif key in pull.summaries or len(pull.summaries) < PULL_MAX:
            pull.summaries[key] = summary

    def _continue_pull(self, peer: str, pull: _Pull, *, now: float) -> None:
        wants: list[Want] = []
        in_flight = self._requested_from_others(peer, now=now)
        is_left_to_others = False
        for key, summary in list(pull.summaries.items()):
            loose_after = pull.loose_after.get((summary.is_external, summary.origin), 0)
            want = self._state.want(summary, loose_after=loose_after, now=now)
            if want is not None and (want.is_external, want.origin) in in_flight:
                # If the other peer does not deliver, the next round detects the gap.
                is_left_to_others = True
                pull.phase = None
                want = None
            if want is None or (want.full_floor == FROM_THE_START and want.origin in pull.adopted):
                del pull.summaries[key]
            elif len(wants) < WANTS_MAX:
                wants.append(want)
        if wants and tuple(wants) != pull.requested:
            pull.requested, pull.requested_at = tuple(wants), now
            pull.adopted.update(w.origin for w in wants if w.full_floor == FROM_THE_START)
            pull.deadline_at = now + self._config.reply_timeout_s
            self._pulls[peer] = pull
            self._send(peer, Wants(pull.requested))
            return
        self._pulls.pop(peer, None)
        if not wants and pull.phase is not None:
            self._progress.note_agreement(peer, pull.phase, now=now)
        if not wants and not is_left_to_others:
            self._compare_again(peer, now=now)

    def _requested_from_others(self, peer: str, *, now: float) -> set[tuple[bool, Origin]]:
        """Return (is_external, origin) for each writer whose records another peer is sending."""
        return {
            (want.is_external, want.origin)
            for other, pull in self._pulls.items()
            if other != peer and now - pull.requested_at < RETRY_AFTER_S
            for want in pull.requested
        }

    def _compare_again(self, peer: str, *, now: float) -> None:
        """Start or schedule another round with `peer` to confirm that nothing is missing."""
        if not self._is_in_round_with(peer, now):
            self.to_confirm = peer
            return
        assert self._round is not None
        # If the pull changed nothing, neither would a repeat; wait for the next round.
        if self._round.fingerprint != self._state.digest.total:
            self.start_round(peer, now=now)

    # -- serving ----------------------------------------------------------------------------

    def handle_wants(self, peer: str, wants: Wants) -> None:
        """Send a peer the records that it requested, within the byte budget."""
        budget_bytes = self._config.page_bytes
        pages: list[Page] = []
        for want in wants.wants[:WANTS_MAX]:
            if budget_bytes <= 0:
                break
            for page in self._state.serve(want, budget_bytes):
                pages.append(page)
                budget_bytes -= size_bytes(page)
        # An empty reply tells the peer to stop waiting.
        self._send(peer, Pages(tuple(pages), is_answer=True, pass_on=False))

    def handle_want_external(self, peer: str, want: WantExternal) -> None:
        """Send a peer the next page of a full transfer of external records."""
        page = self._state.external.external_page(want, self._config.page_bytes)
        self._send(peer, page)
