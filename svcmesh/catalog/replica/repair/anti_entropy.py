"""Anti-entropy: every one to three seconds, compare the catalog with a random peer and repair it.

| message        | reply                                                                        |
|----------------|------------------------------------------------------------------------------|
| `Compare`      | `Same`, or `Buckets`                                                         |
| `Buckets`      | `Summaries` of the buckets that differ, within a byte budget                 |
| `Summaries`    | `Wants` for missing records; local `Summaries` unless it is itself a reply   |
| `Wants`        | `Pages` within a byte budget; the requester asks for more as they arrive     |
| `WantExternal` | `ExternalPage`                                                               |

A round starts with `Compare` and ends with `Same`, or when there is nothing left to fetch. Two
complete catalogs, or two partial ones, are compared without failed members
(`replica/failed_members.py`).
`requests.py` resends a request by TCP if it gets no reply.
"""

from collections.abc import Sequence
from functools import partial
from itertools import filterfalse
from math import inf
from random import Random

from msgspec import Struct, field

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.digest import BUCKETS, Item, bucket_of
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import (
    FROM_THE_START,
    Buckets,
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
from svcmesh.catalog.replica.repair.peer_consistency import ConsistencyTracker, item_of
from svcmesh.catalog.replica.repair.requests import Requests
from svcmesh.catalog.replica.repair.syncing import SyncState
from svcmesh.catalog.replica.repair.unknown_nodes import UnknownNodes

WANTS_MAX = 256
"""Maximum number of origins requested in one message."""

RETRY_AFTER_S = 0.5
"""Records that take longer to arrive may be requested again, except during a sync."""

PULL_MAX = 4096
"""Maximum number of origins in one pull. The next round finds the rest."""


class _Round(Struct):
    """The state of the anti-entropy round in progress with one peer."""

    deadline_at: float
    fingerprint: int
    """The local fingerprint, as sent to the peer."""
    started_at: float
    is_confirmation: bool = False
    phase: SyncPhase | None = None
    """The peer's sync phase. None until its buckets arrive; until then, summaries are stale."""
    differing_buckets: int = 0
    peer_count: int = 0
    """The peer's `Buckets.peer_count`."""


class _Pull(Struct):
    """The records still to be fetched from one peer, with one request in flight at a time."""

    deadline_at: float
    summaries: dict[Item, Summary] = field(default_factory=dict)
    """The peer's latest summary for each writer of which it has records to fetch."""
    requested: tuple[Want, ...] = ()
    """The last request. Repeating it would return the same records."""
    requested_at: float = -inf
    last_page: Page | None = None
    """The last page of the latest reply, by which a duplicate of that reply is recognized."""
    adopted: set[Origin] = field(default_factory=set)
    """Origins refetched in full because content differed at the same version; once per pull."""
    loose_after: dict[tuple[bool, Origin], int] = field(default_factory=dict)
    """For each writer, the highest sequence received, where out-of-order fetching resumes."""
    phase: SyncPhase | None = None
    """The peer's sync phase, set only if `summaries` covers every difference.

    Finishing the pull then counts as agreement, even if the peer has received more records since.
    """

    def note_page(self, page: Page) -> None:
        """Record a page of a reply. Its `head` extends the pull, if the peer has received more."""
        self.last_page = page
        key = (page.is_external, page.origin)
        self.loose_after[key] = max(page.through, self.loose_after.get(key, 0))
        item = Item(False, page.origin.node_id, 0)
        summary = self.summaries.get(item)
        if summary is not None and summary.origin == page.origin and page.head > summary.through:
            self.summaries[item] = Summary(False, page.origin, page.head, page.floor, 0, 0)


class AntiEntropy:
    """Both sides of the anti-entropy protocol."""

    def __init__(
        self,
        config: ReplicaConfig,
        state: ReplicaState,
        *,
        requests: Requests,
        progress: SyncState,
        rng: Random,
    ) -> None:
        self.agreements = ConsistencyTracker()
        self.to_confirm: str | None = None
        """A peer to compare with next, to confirm that a repair is complete."""
        self.matched_at = -inf
        """The latest time at which the local hash was one that a peer has had too.

        That peer has every external record written until then.
        """
        self.comparisons = 0
        self.rebuilds = 0
        self.page_bytes = config.page_bytes
        """The size of the replies to ask for. It is smaller on an agent that is short of CPU."""
        self.awaits_delayed = True
        """Whether to leave the writes that a budget delays to their broadcast. Servers do not."""
        self._config, self._state, self._requests, self._rng = config, state, requests, rng
        self._progress = progress
        self._rounds: dict[str, _Round] = {}
        """The rounds in progress, by peer. There is at most one, except during a sync."""
        self._pulls: dict[str, _Pull] = {}
        self._reserved: tuple[float, tuple[Want, ...]] = -inf, ()
        """Until when no pull asks for the logs of these requests."""
        self._unknown = UnknownNodes(progress)

    def start_round(self, peer: str, *, now: float) -> None:
        """Start an anti-entropy round by sending the hash of the local catalog to `peer`."""
        fingerprint = self._state.digest.total
        deadline_at = now + self._config.reply_timeout_s
        if not self._progress.is_syncing:
            self._rounds.clear()
        progress = self._progress
        self._rounds[peer] = _Round(
            deadline_at, fingerprint, now, is_confirmation=peer == self.to_confirm
        )
        self._progress.note_asked(peer)
        self.to_confirm = None
        self.comparisons += 1
        live = self._state.live_fingerprint if progress.is_ready else None
        compare = Compare(fingerprint, (), progress.phase, progress.awaited_servers, live)
        self._requests.send(peer, compare, now=now)

    def forget_peer(self, peer: str) -> None:
        """Stop fetching records from `peer`, and discard the results of comparisons with it."""
        self._pulls.pop(peer, None)
        self._rounds.pop(peer, None)
        self._requests.forget(peer)
        self.agreements.forget(peer)

    def expire(self, *, now: float) -> None:
        """End the rounds and pulls with peers that did not reply in time."""
        self._pulls = {
            peer: pull
            for peer, pull in self._pulls.items()
            if now < pull.deadline_at or self._requests.is_pending(peer)
        }
        self._rounds = {
            peer: round_
            for peer, round_ in self._rounds.items()
            if now < round_.deadline_at or self._requests.is_pending(peer)
        }
        self._requests.expire(now=now)
        self.agreements.expire(now=now)

    # -- comparing --------------------------------------------------------------------------

    def handle_compare(self, peer: str, message: Compare, *, now: float) -> None:
        """Reply to a peer's catalog hash: `Same` if it agrees, otherwise the per-bucket hashes."""
        phase = self._progress.phase
        self._progress.note_phase(peer, message.phase)
        self._progress.note_awaited_servers(message.awaited_servers)
        if phase is not SyncPhase.READY and message.phase is SyncPhase.READY:
            # This peer knows this agent and has the catalog, which a random one may not.
            self.to_confirm = self.to_confirm or peer
        reply = self._compare(message, phase)
        if isinstance(reply, Same):
            self.agreements.note_same(peer, now=now)
            self._note_match(now)
        self._requests.send(peer, reply, now=now)

    def _compare(self, message: Compare, phase: SyncPhase) -> Same | Buckets:
        state, total = self._state, self._state.digest.total
        if total == message.fingerprint:
            return Same(phase, (), message.fingerprint)
        is_equally_synced = self._progress.is_ready and message.phase is phase
        if message.live_fingerprint is None or not is_equally_synced:
            return Buckets(tuple(state.digest.buckets), phase, peer_count=self._progress.peer_count)
        if state.live_fingerprint == message.live_fingerprint:
            return Same(phase, state.report_failed(), message.fingerprint)
        return Buckets(state.live_buckets, phase, is_live=True)

    def handle_same(self, peer: str, message: Same, *, now: float) -> None:
        """Finish the round with a peer that agrees, and fetch missing records of failed members."""
        if not self._is_in_round_with(peer, now):
            return
        if message.fingerprint not in (None, self._rounds[peer].fingerprint):
            return  # The peer agrees with an earlier catalog, such as that before a restart.
        self._note_match(self._rounds[peer].started_at)
        self._end_round(peer, message.phase, now=now)
        self.fetch(peer, message.failed, now=now)

    def handle_buckets(self, peer: str, peer_id: NodeId, message: Buckets, *, now: float) -> None:
        """Send the peer summaries of the catalog's hash buckets that differ from the peer's.

        If none differ, the anti-entropy round ends. Late and duplicate replies are ignored.
        """
        if not self._is_in_round_with(peer, now) or self._rounds[peer].phase is not None:
            return
        local_hashes = self._state.live_buckets if message.is_live else self._state.digest.buckets
        differing = [n for n in range(BUCKETS) if message.hashes[n] != local_hashes[n]]
        if not differing:
            self._end_round(peer, message.phase, now=now)
            return
        round_ = self._rounds[peer]
        round_.phase, round_.peer_count = message.phase, message.peer_count
        round_.differing_buckets = len(differing)
        self.agreements.note_different(peer, differing, now=now)
        self._progress.note_phase(peer, message.phase)
        self._progress.note_buckets(
            peer, set(range(BUCKETS)).difference(differing), message.phase, now=now
        )
        # Start at a random bucket, so that a large bucket cannot starve the others.
        first = self._rng.randrange(len(differing))
        # The two agents' own records come first, because no other agent may have them yet.
        own_id = self._state.own_log.origin.node_id
        urgent = {bucket_of(Item(False, node_id, 0)) for node_id in (own_id, peer_id)}
        buckets = sorted(
            differing[first:] + differing[:first],
            key=lambda bucket: (self._progress.has_bucket(bucket), bucket not in urgent),
        )
        self._requests.send(peer, self._summaries(buckets, is_answer=False), now=now)

    def handle_summaries(self, peer: str, message: Summaries, *, now: float) -> None:
        """Request missing records from the peer, and send local summaries if it asked."""
        if message.buckets:
            self._note_versions(peer, message, now=now)
            if not message.is_answer:
                self._requests.send(peer, self._summaries(message.buckets, is_answer=True), now=now)
        awaited = self._awaited_pull(peer, now=now)
        pull = awaited or _Pull(now)
        needs_rebuild = self._note_missing(pull, message.summaries, now=now)
        if needs_rebuild:
            self._start_rebuild(peer, now=now)
        elif (round_ := self._round_answered(peer, message, now=now)) is not None:
            phase = self._note_coverage(peer, round_, message, pull, now=now)
            if not pull.summaries:
                self._end_with_nothing_missing(peer, round_, phase, now=now)
            elif phase is not None:
                pull.phase = phase
        # If a request is in flight, the pull continues when its reply arrives.
        if pull.summaries and awaited is None:
            self._continue_pull(peer, pull, now=now)

    def _awaited_pull(self, peer: str, *, now: float) -> _Pull | None:
        """Return the pull from `peer`, if the reply to its last request is still expected."""
        pull = self._pulls.get(peer)
        if pull is None or self._is_in_flight(peer, pull, now=now):
            return pull
        # An agent that is short of CPU time reads replies late. Asking again would add work.
        is_slow = self.page_bytes < self._config.page_bytes
        return pull if is_slow and self._requests.is_pending(peer, Wants) else None

    def _note_missing(self, pull: _Pull, summaries: Sequence[Summary], *, now: float) -> bool:
        """Add the missing records to `pull`. Return True if external ones need a full transfer."""
        needs_rebuild = False
        for summary in summaries:
            self._state.check_epoch_conflict(summary)
            if self._is_left_to_broadcast(summary, now=now):
                continue
            if summary.is_external:
                needs_rebuild |= self._state.external.needs_rebuild(summary)
            self._note_summary(pull, summary, now=now)
        return needs_rebuild

    def _start_rebuild(self, peer: str, *, now: float) -> None:
        if (want := self._state.external.start_rebuild(peer, now=now)) is not None:
            self.rebuilds += 1
            self._requests.send(peer, want, now=now)

    def _note_coverage(
        self, peer: str, round_: _Round, message: Summaries, pull: _Pull, *, now: float
    ) -> SyncPhase | None:
        """Record the complete buckets. Return the peer's phase if `pull` has every difference."""
        if len(pull.summaries) >= PULL_MAX:
            return None
        new_nodes = self._new_unknown_nodes(message, round_, now=now)
        if not self._progress.is_ready:
            lacking = map(bucket_of, [*pull.summaries, *new_nodes])
            complete = set(message.buckets).difference(lacking)
            self._progress.note_buckets(peer, complete, round_.phase, now=now)
        has_all_buckets = len(message.buckets) >= round_.differing_buckets
        return round_.phase if has_all_buckets and not new_nodes else None

    def _end_with_nothing_missing(
        self, peer: str, round_: _Round, phase: SyncPhase | None, *, now: float
    ) -> None:
        """End a round with a peer that is behind in the compared buckets."""
        if phase is not None:
            self._progress.note_agreement(peer, phase, now=now)
        # Only an agent that still needs an agreement stays with one peer.
        needs_agreement = phase is None and self._progress.phase is not SyncPhase.READY
        # A peer with far more members may list dead hosts as alive, so others are asked too.
        may_be_outdated = self._unknown.lacks_member_list(round_.peer_count)
        if not round_.is_confirmation or (needs_agreement and not may_be_outdated):
            self.to_confirm = peer
        del self._rounds[peer]

    def _is_left_to_broadcast(self, summary: Summary, *, now: float) -> bool:
        """Return whether a peer is ahead only by writes that wait for their agent's budget."""
        delayed, progress = self._state.delayed, self._progress
        if not (self.awaits_delayed and delayed.is_caught_up(summary, summary.through, now=now)):
            return False
        if progress.is_syncing or progress.phase is not SyncPhase.READY:
            return False
        local = self._state.summary(item_of(summary))
        if local is None or local.origin != summary.origin or local.through >= summary.through:
            return False
        return delayed.is_caught_up(summary, local.through, now=now)

    def _round_answered(self, peer: str, message: Summaries, *, now: float) -> _Round | None:
        """Return the current round if these summaries are its reply, otherwise None."""
        if not (message.is_answer and self._is_in_round_with(peer, now)):
            return None
        round_ = self._rounds[peer]
        return None if round_.phase is None else round_

    def _note_versions(self, peer: str, message: Summaries, *, now: float) -> None:
        """Record how the peer's record versions differ from the local ones, for status reports."""
        state = self._state
        local = (summary for bucket in message.buckets for summary in state.summaries(bucket))
        remote = filter(state.is_comparable, message.summaries)
        ours, theirs = (filterfalse(state.is_of_failed_member, side) for side in (local, remote))
        sent = partial(state.delayed.as_broadcast, now=now)
        self.agreements.note_versions(
            peer, message.buckets, map(sent, ours), map(sent, theirs), now=now
        )

    def _new_unknown_nodes(self, message: Summaries, round_: _Round, *, now: float) -> list[Item]:
        """Return the nodes in a peer's summaries that gossip has not reported, but still may."""
        wait_s = self._unknown.wait_s(round_.peer_count)
        found: list[Item] = []
        for summary in filterfalse(self._state.is_comparable, message.summaries):
            unknown_s = self._unknown.note(summary.origin.node_id, now=now)
            if unknown_s < wait_s:
                found.append(item_of(summary))
        return found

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
        round_ = self._rounds.get(peer)
        # A sync must be able to finish however slow the peer or this agent is.
        return round_ is not None and (now < round_.deadline_at or self._progress.is_syncing)

    def _note_match(self, at: float) -> None:
        # The hashes do not cover withheld records.
        if not self._progress.withholds_records:
            self.matched_at = max(self.matched_at, at)

    def _end_round(self, peer: str, phase: SyncPhase, *, now: float) -> None:
        del self._rounds[peer]
        self.agreements.note_same(peer, now=now)
        self._progress.note_agreement(peer, phase, now=now)

    # -- pulling ----------------------------------------------------------------------------

    def may_fetch(self, peer: str, version: Summary, *, now: float) -> bool:
        """Return whether no request for records is in flight, to `peer` or for the same log."""
        if self._requests.is_pending(peer, Wants):
            return False
        in_flight = self._requested_from_others(peer, now=now)
        return (version.is_external, version.origin) not in in_flight

    def fetch(self, peer: str, versions: tuple[Summary, ...], *, now: float) -> None:
        """Fetch the missing ones of a peer's `versions`, as if a comparison had found them."""
        self.handle_summaries(peer, Summaries((), versions, is_answer=False), now=now)

    def is_duplicate(self, peer: str, answer: Pages) -> bool:
        """Return whether `answer` is a second reply to a request that was resent to a slow peer."""
        pull = self._pulls.get(peer)
        return answer.is_answer and pull is not None and answer.pages[-1:] == (pull.last_page,)

    def handle_answer(self, peer: str, pages: Sequence[Page], *, now: float) -> list[Page]:
        """Apply the pages of records that a peer sent, and request any that are still missing.

        Return the pages that contained new data.
        """
        pull = self._pulls.get(peer)
        new_pages = self._state.apply(pages, now=now)
        if new_pages:
            self._progress.note_progress(now=now)
        if pull is not None:
            for page in pages:
                pull.note_page(page)
            self._continue_pull(peer, pull, now=now)
        return new_pages

    def handle_external_page(self, peer: str, answer: ExternalPage, *, now: float) -> None:
        """Apply one page of a full transfer of external records, and request the next."""
        before = self._state.digest.total
        want = self._state.external.apply_external_page(peer, answer, now=now)
        if want is not None:
            self._progress.note_progress(now=now)
            self._requests.send(peer, want, now=now)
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
        wants_max = max(1, WANTS_MAX * self.page_bytes // self._config.page_bytes)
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
            elif len(wants) < wants_max:
                wants.append(want)
        if wants and tuple(wants) != pull.requested:
            pull.requested, pull.requested_at = tuple(wants), now
            pull.adopted.update(w.origin for w in wants if w.full_floor == FROM_THE_START)
            pull.deadline_at = now + self._config.reply_timeout_s
            self._pulls[peer] = pull
            self._requests.send(peer, self.request_for(pull.requested), now=now)
            return
        self._pulls.pop(peer, None)
        if not wants and pull.phase is not None:
            self._progress.note_agreement(peer, pull.phase, now=now)
        if not wants and not is_left_to_others:
            self._compare_again(peer, now=now)

    def reserve(self, wants: tuple[Want, ...], *, now: float) -> None:
        """Briefly leave these logs to the caller, so that no page is fetched twice."""
        self._reserved = now + RETRY_AFTER_S, wants

    def request_for(self, wants: tuple[Want, ...]) -> Wants:
        return Wants(wants, self.page_bytes if self.page_bytes < self._config.page_bytes else 0)

    def _is_in_flight(self, peer: str, pull: _Pull, *, now: float) -> bool:
        """Return whether the reply to the pull's last request is still expected."""
        return now - pull.requested_at < RETRY_AFTER_S or (
            self._progress.is_syncing and self._requests.is_pending(peer, Wants)
        )

    def _requested_from_others(self, peer: str, *, now: float) -> set[tuple[bool, Origin]]:
        """Return (is_external, origin) for each writer whose records another peer is sending."""
        reserved_until, reserved = self._reserved
        wants = list(reserved) if now < reserved_until else []
        for other, pull in self._pulls.items():
            if other != peer and self._is_in_flight(other, pull, now=now):
                wants += pull.requested
        return {(want.is_external, want.origin) for want in wants}

    def _compare_again(self, peer: str, *, now: float) -> None:
        """Start or schedule another round with `peer` to confirm that nothing is missing."""
        if not self._is_in_round_with(peer, now):
            self.to_confirm = peer
            return
        # If the pull changed nothing, neither would a repeat; wait for the next round.
        if self._rounds[peer].fingerprint != self._state.digest.total:
            self.start_round(peer, now=now)

    # -- serving ----------------------------------------------------------------------------

    def handle_wants(self, peer: str, wants: Wants, *, now: float) -> None:
        """Send a peer the records that it requested, within the byte budget."""
        budget_bytes = min(wants.bytes_max or self._config.page_bytes, self._config.page_bytes)
        pages: list[Page] = []
        for want in wants.wants[:WANTS_MAX]:
            if budget_bytes <= 0:
                break
            for page in self._state.serve(want, budget_bytes):
                pages.append(page)
                budget_bytes -= size_bytes(page)
        # An empty reply tells the peer to stop waiting.
        self._requests.send(peer, Pages(tuple(pages), is_answer=True), now=now)

    def handle_want_external(self, peer: str, want: WantExternal, *, now: float) -> None:
        """Send a peer the next page of a full transfer of external records, unless withheld."""
        if not self._progress.withholds_records:
            page = self._state.external.external_page(peer, want, self._config.page_bytes)
            self._requests.send(peer, page, now=now)
