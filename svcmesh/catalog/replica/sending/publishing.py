"""Local catalog writes: numbering, storing and rate-limited broadcasting.

`replica/budget/` decides when the writes are broadcast. `long_outputs.py` and
`replica/external/short_copies.py` keep a check's status from waiting for its long output.
"""

from collections.abc import Iterable, Sequence
from math import inf

from svcmesh.catalog.records import Body, CheckRecord, Kind, NodeId
from svcmesh.catalog.replica.bodies import body_key, decode_body_untrusted, encode_body
from svcmesh.catalog.replica.budget.pacing import PacedLog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError, RecordTooLargeError
from svcmesh.catalog.replica.external.store import WrittenRecord
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Pages, Summaries
from svcmesh.catalog.replica.sending.broadcast import BroadcastMode
from svcmesh.catalog.replica.sending.long_outputs import LongOutputs, differs_only_in_output
from svcmesh.lib.loop.send_budget import SendBudget


class Publisher:
    """Numbers, stores and broadcasts this agent's writes of its own and of external records.

    Invariant: `flush_at` is set whenever writes may be waiting to be sent, except for the local
    node's records while they are withheld.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        state: ReplicaState,
        outputs: LongOutputs,
        *,
        node_id: NodeId,
        epoch: int,
        now: float,
    ) -> None:
        self.records_published = 0
        self.flush_at: float | None = None
        self._flushed_at = now - config.flush_delay_s
        self._config, self._state, self._id = config, state, node_id
        self._outputs = outputs
        self._budget = SendBudget.full(config.publish_rate_per_s, config.publish_burst, now=now)
        """One token for each record."""
        self.start_epoch(epoch, now=now)

    @property
    def epoch(self) -> int:
        """The number of this agent run. Peers prefer a node's records with a higher epoch."""
        return self._log.origin.epoch

    @property
    def deadline_at(self) -> float:
        """When `flush`, `publish_outputs` or `take_reports` is due."""
        at = min(self._outputs_at, self._own_out.report_at, self._external_out.report_at)
        return at if self.flush_at is None else min(at, self.flush_at)

    @property
    def _outputs_at(self) -> float:
        """Outputs wait for all other writes, except external ones that wait for their budget."""
        is_free = self.flush_at is None or (
            self._external_out.is_delayed(now=self._flushed_at) and not self._own_out.has_unsent
        )
        return self._outputs.turn_at if is_free else inf

    def is_delayed(self, *, is_external: bool, now: float) -> bool:
        """Return whether the budget delays the broadcasts of one kind of records."""
        return (self._external_out if is_external else self._own_out).is_delayed(now=now)

    def start_epoch(self, epoch: int, *, now: float) -> None:
        """Start publishing under a new agent run number, carrying over the local node's records."""
        log = Log(Origin(self._id, epoch))
        former = self._state.own.log(self._id)
        for entry in () if former is None else former.entries():
            if entry.raw is not None:
                log.put(Entry(entry.key, log.through + 1, entry.raw, entry.body))
                log.advance(log.through, log.through + 1)
        log.base = log.through
        self._log = log
        self._own_out = PacedLog(self._config, lambda: log, is_external=False, now=now)
        self._external_out = PacedLog(self._config, self._external_log, is_external=True, now=now)
        for entry in log.entries():
            self._own_out.note_write(entry, None, now=now)
        self._state.own.adopt(log)

    def _external_log(self) -> Log:
        log = self._state.external.log(self._log.origin)
        assert log is not None
        return log

    def seal_republication(self) -> None:
        """Mark the local node's records so far as this agent run's initial set, if it has none.

        Peers replace the previous run's records only after receiving that whole set.
        """
        if not self._log.base:
            self._log.base = self._log.through

    # -- writes -----------------------------------------------------------------------------

    def put_own(self, body: Body, *, now: float) -> None:
        """Publish a record of the local node. An unchanged record has no effect.

        A check's long output is shortened at first, and follows with `publish_outputs`.

        Raises:
            RecordTooLargeError, CatalogFullError: Nothing has changed.
        """
        raw, key = encode_body(body), body_key(body)
        self._check_size(len(raw))
        old = self._log.get(key)
        if (old is None or old.raw is None) and self._log.live >= self._records_max:
            raise CatalogFullError(self._records_max)
        if isinstance(body, CheckRecord):
            first = self._outputs.hold(body, None if old is None else old.body, now=now)
            if first is not body:
                body, raw = first, encode_body(first)
        if old is None or old.raw != raw:
            self._write_own(key, raw, _canonical_body(key, raw, body), now=now)

    def publish_outputs(self, *, now: float) -> None:
        """Publish the next long check outputs, if they are due and no other write is waiting."""
        if now >= self._outputs_at:
            for check in self._outputs.take_turn(now=now):
                key, raw = body_key(check), encode_body(check)
                if (old := self._log.get(key)) is None or old.raw != raw:
                    self._write_own(key, raw, _canonical_body(key, raw, check), now=now)

    def delete_own(
        self, kind: Kind, record_id: str, *, now: float, failure: str | None = None
    ) -> None:
        """Delete a record of the local node, if it exists. See `Entry.failure`."""
        if kind is Kind.CHECK:
            self._outputs.discard(record_id)
        key = RecordKey("", kind, record_id)
        old = self._log.get(key)
        if old is not None and old.raw is not None:
            self._write_own(key, None, None, now=now, failure=failure)

    def put_external(
        self, records: Iterable[tuple[str, Body]], *, now: float, wall_ms: int
    ) -> None:
        """Publish (node name, record) pairs of external nodes.

        A record that looks unchanged is written too, so that it wins over an earlier write that has
        not arrived yet.

        Raises:
            RecordTooLargeError, CatalogFullError: Nothing has changed.
        """
        written = [self._encoded(body_key(body, node=name.lower()), body) for name, body in records]
        if written:
            self._write_external(written, now=now, wall_ms=wall_ms)

    def write_external_at(
        self, key: RecordKey, body: Body | None, clock: int, *, now: float
    ) -> None:
        """Publish an external record, or a tombstone if `body` is None, with the timestamp `clock`.

        Raises:
            RecordTooLargeError, CatalogFullError: Nothing has changed.
        """
        record = (key, None, None) if body is None else self._encoded(key, body)
        old = self._state.external.winner(key)
        self._state.external.write_at(self._log.origin, record, clock, now=now)
        entry = Entry(key, self._external_log().through, *record[1:])
        self._external_out.note_write(entry, old, now=now)
        self.schedule_flush(now)

    def _encoded(self, key: RecordKey, body: Body) -> WrittenRecord:
        raw = encode_body(body)
        self._check_size(max(len(raw), len(key.node)))
        return key, raw, _canonical_body(key, raw, body)

    def delete_external(
        self, node_name: str, kind: Kind, record_id: str, *, now: float, wall_ms: int
    ) -> None:
        """Delete an external record, whichever agent wrote it.

        A tombstone is written even for an unknown record, which may be in flight or on the other
        side of a partition. A key that is too long for any record gets none, because peers would
        reject every page that contains it.
        """
        key = RecordKey(node_name.lower(), kind, record_id)
        if max(map(len, key)) <= self._config.record_bytes_max:
            self._write_external([(key, None, None)], now=now, wall_ms=wall_ms)

    def _write_own(
        self,
        key: RecordKey,
        raw: bytes | None,
        body: Body | None,
        *,
        now: float,
        failure: str | None = None,
    ) -> None:
        entry = Entry(key, self._log.through + 1, raw, body, received_at=now, failure=failure)
        old = self._log.get(key)
        self._state.own.write(self._log, entry)
        self._own_out.note_write(entry, old, now=now)
        self.schedule_flush(now)

    def _write_external(
        self, records: Sequence[WrittenRecord], *, now: float, wall_ms: int
    ) -> None:
        copied = {key for key, _, body in records if self._needs_short_copy(key, body)}
        replaced = {key: self._state.external.winner(key) for key, _, _ in records}
        entries = self._state.external.write(
            self._log.origin, records, now=now, wall_ms=wall_ms, spaced=copied
        )
        if copied:
            self._external_out.copies.add(entry for entry in entries if entry.key in copied)
        for entry in entries:
            self._external_out.note_write(entry, replaced.get(entry.key), now=now)
        self.schedule_flush(now)

    def _needs_short_copy(self, key: RecordKey, body: Body | None) -> bool:
        """Return whether `body` is a check with a long output, and a status that peers may lack."""
        if not (isinstance(body, CheckRecord) and self._outputs.is_long(body)):
            return False
        old, stamp = self._state.external.winner(key), self._state.external.stamp(key)
        if old is None or stamp is None or not isinstance(old.body, CheckRecord):
            return True
        is_unsent = stamp.writer == self._id and old.seq > self._external_out.sent_through
        return is_unsent or not differs_only_in_output(body, old.body)

    @property
    def _records_max(self) -> int:
        return self._config.records_per_origin_max

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self._config.record_bytes_max:
            raise RecordTooLargeError(size_bytes, self._config.record_bytes_max)

    # -- rumors -----------------------------------------------------------------------------

    def schedule_flush(self, now: float) -> None:
        """Schedule a broadcast for as soon as the flush delay, rate limit and budget allow.

        A single write is sent immediately; writes that closely follow it are batched.
        """
        if self.flush_at is None or self.flush_at > now:
            self._schedule((self._own_out, self._external_out), now)

    def _schedule(self, logs: Iterable[PacedLog], now: float) -> None:
        due_at = min(out.schedule(now=now) for out in logs)
        if due_at < inf:
            rested_at = self._flushed_at + self._config.flush_delay_s
            self.flush_at = max(due_at, rested_at, self._budget.free_at(now=now))

    def lift_budget(self, *, now: float) -> None:
        """Stop delaying writes for the budget, because the agent is about to stop."""
        self._own_out.is_limited = self._external_out.is_limited = False
        self.schedule_flush(now)

    def flush(
        self, mode: BroadcastMode | None, *, hides_own: bool, now: float
    ) -> list[Pages | Summaries]:
        """Return a bounded batch of broadcast messages, and schedule a flush for the rest.

        Args:
            mode: How the messages will travel. None if there are no peers, in which case pending
                writes are marked as sent.
            hides_own: Whether to withhold the local node's records.
            now: Monotonic seconds.
        """
        self.flush_at, self._flushed_at = None, now
        logs = [self._external_out] if hides_own else [self._own_out, self._external_out]
        rumors: list[Pages | Summaries] = []
        for out in logs:
            if mode is None:
                out.skip(now=now)
                continue
            messages, records = out.take(mode, now=now)
            rumors += messages
            self._budget.spend(records, now=now)
            self.records_published += records
        self._schedule(logs, now)
        return rumors

    def take_reports(self, *, now: float) -> list[Pages]:
        """Return the reports of write loops that are due."""
        due = (out for out in (self._own_out, self._external_out) if now >= out.report_at)
        return [report for out in due if (report := out.take_report(now=now))]


def _canonical_body(key: RecordKey, raw: bytes, body: Body) -> Body:
    """Return the body as peers decode it, with shared strings, or `body` if decoding fails."""
    return decode_body_untrusted(key.kind, key.id, raw) or body
