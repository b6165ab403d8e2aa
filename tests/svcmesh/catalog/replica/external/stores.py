"""Stores of external records that exchange pages directly, without a clock or a network.

A record is a check of the node `db`, written as `ID=OUTPUT`. None stands for a deletion.
"""

from math import inf

from svcmesh.catalog.records import CheckRecord, Kind
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.changes import CatalogDropped
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.external.journal_format import Transaction
from svcmesh.catalog.replica.external.store import CONTENT, ExternalStore
from svcmesh.catalog.replica.messages import Page


def origin(name):
    return Origin(name, 1)


def key(id_):
    return RecordKey("db", Kind.CHECK, id_)


def written(id_, output):
    body = None if output is None else CheckRecord(id_, id_, "passing", output=str(output))
    return key(id_), body and encode_body(body), body


def entry(id_, seq, output=1, *, clock=1):
    record_key, raw, body = written(id_, output)
    return Entry(record_key, seq, raw, body, clock)


def page(writer, *entries, after=0, through=None, floor=0):
    through = max(one.seq for one in entries) if through is None else through
    return Page(True, origin(writer), 0, floor, after, through, False, entries)


class Agent:
    """A store, with everything that it has reported to the view, the disk and anti-entropy."""

    def __init__(self, name, **config):
        self.origin, self.now, self.wall_ms = origin(name), 0.0, 1000
        self.shown, self.hashes, self.dropped, self.disk = {}, {}, [], Transaction()
        self.store = ExternalStore(
            ReplicaConfig(**config), emit=self._emit, touch=self.hashes.__setitem__
        )
        self.store.track_changes()

    def _emit(self, effect):
        if isinstance(effect, CatalogDropped):
            self.dropped.append(effect.reason)
            return
        assert self.shown.pop(effect.id, None) == effect.old != effect.new
        if effect.new is not None:
            self.shown[effect.id] = effect.new

    def write(self, **outputs):
        records = [written(*each) for each in outputs.items()]
        return self.store.write(self.origin, records, now=self.now, wall_ms=self.wall_ms)

    def receive(self, *arguments, **options):
        return self.store.apply(page(*arguments, **options), now=self.now)

    def purge(self):
        for _ in range(2):  # A transfer postpones the first purge.
            self.store.forget_deletes(before=inf)

    def rebuild(self, peer, after_page=lambda number: None):
        """Fetch all records of `peer`, one in each page. Return the number of pages."""
        want, count = self.store.start_rebuild("peer", now=self.now), 0
        while want is not None:
            answer, count = peer.store.external_page("agent", want, 1), count + 1
            assert count < 50
            after_page(count)
            want = self.store.apply_external_page("peer", answer, now=self.now)
        return count

    def pull(self, peer):
        """Run one round of anti-entropy in one direction."""
        for writer in [*(version.origin for version in peer.store.versions()), CONTENT]:
            summary = peer.store.summary(writer)
            if self.store.needs_rebuild(summary):
                self.rebuild(peer)
            elif want := self.store.want(summary, loose_after=0):
                for one in peer.store.pages(want, 10_000):
                    self.store.apply(one, now=self.now)

    def saved(self):
        """Return a copy of what the journal has after the next commit."""
        self.disk.update(self.store.take_unsaved())
        self.disk.drop_removals()
        return Transaction(dict(self.disk.rows), dict(self.disk.versions))

    def restarted(self):
        again, saved = Agent(self.origin.node_id), self.saved()
        for writer, entries in saved.take_entries():
            again.store.restore(writer, entries, now=self.now)
        again.store.restore_versions(saved.versions.values())
        assert not again.store.has_unsaved
        again.disk = self.saved()
        return again

    def records(self):
        """Return the outputs, after checking that the view, disk and hashes agree with them."""
        store, again = self.store, self.restarted()
        assert self.shown == again.shown == {at.id: body for at, body in store.live()}
        assert store.usage() == (
            len(self.shown),
            sum(map(len, map(encode_body, self.shown.values()))),
        )
        assert (store.key_count, {*store.versions()}) == (
            again.store.key_count,
            {*again.store.versions()},
        )
        assert store.summary(CONTENT) == again.store.summary(CONTENT)
        assert again.hashes.items() <= self.hashes.items()
        return {id_: int(body.output) for id_, body in self.shown.items()}


def converge(*agents):
    """Run anti-entropy, and return the records on which the agents then agree."""
    for _ in range(2):
        for agent in agents:
            for peer in agents:
                if peer is not agent:
                    agent.pull(peer)
    first, *others = [(agent.records(), agent.store.summary(CONTENT)) for agent in agents]
    assert others == [first] * len(others)
    return first[0]
