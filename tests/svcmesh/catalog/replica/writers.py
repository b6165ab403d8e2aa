"""A writer of node records, and a copy of its log."""

from svcmesh.catalog.records import Kind, NodeId
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.changes import OwnNode
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import FROM_THE_START, Page, Summary
from svcmesh.catalog.replica.node_records import NodeRecordStore
from tests.svcmesh.catalog.replica.rows import Shown, service

NODE = NodeId("node")


def entry(name, seq, *, is_deleted=False):
    body = None if is_deleted else service(name, seq)
    return Entry(RecordKey("", Kind.SERVICE, name), seq, body and encode_body(body), body)


def page(after, through, text="", *, node=NODE, epoch=1, base=0, floor=0, full=False):
    """Return a page. In `text`, "a1" is service a at sequence 1, and "-a2" is its tombstone."""
    entries = tuple(
        entry(word.lstrip("-")[0], int(word.lstrip("-")[1:]), is_deleted=word[0] == "-")
        for word in text.split()
    )
    return Page(False, Origin(node, epoch), base, floor, after, through, full, entries)


class Copy:
    """A record store, and the records that its effects have made visible to readers."""

    def __init__(self, *pages, members=(NODE,), **limits):
        self.members, self.effects, self.touched = set(members), [], set()
        self._shown = Shown()
        self.store = NodeRecordStore(
            ReplicaConfig(**limits),
            emit=self._emit,
            touch=self.touched.add,
            is_bound=self.members.__contains__,
        )
        self.apply(*pages)

    def _emit(self, effect):
        self.effects.append(effect)
        self._shown.apply(effect)

    def apply(self, *pages, now=0.0):
        return [self.store.apply(one, now=now) for one in pages]

    @property
    def visible(self):
        rows = self._shown.records.get(OwnNode(NODE), {}).values()
        return " ".join(sorted(f"{body.id}{body.port}" for body in rows))

    @property
    def version(self):
        summary = self.store.summary(NODE)
        return summary and (summary.origin.epoch, summary.through)

    def count(self, kind):
        return sum(isinstance(effect, kind) for effect in self.effects)

    def want(self, through, *, epoch=1, hash=0, loose=0, loose_after=0, now=0.0):
        """Return `after` and `full_floor` of the request to a peer with this version."""
        summary = Summary(False, Origin(NODE, epoch), through, 0, hash, loose)
        want = self.store.want(summary, loose_after=loose_after, now=now)
        assert want is None or want.origin == summary.origin
        return want and (want.after, want.full_floor)

    def request(self, peer, *, now=0.0):
        """Return the peer's reply, of about one record, to this copy's next request."""
        summary = peer.store.summary(NODE)
        want = summary and self.store.want(summary, loose_after=0, now=now)
        if want is not None and isinstance(peer, Writer):
            assert want.full_floor != FROM_THE_START, "the copy has diverged from its writer"
        return [] if want is None else peer.store.pages(want, 1)

    def catch_up(self, peer, *, now=0.0):
        for _ in range(100):
            if not any(self.apply(*self.request(peer, now=now), now=now)):
                break
        assert (self.version, self.visible) == (peer.version, peer.visible)


class Writer(Copy):
    """The agent that owns the node."""

    def __init__(self, names="", **limits):
        super().__init__(**limits)
        self.epoch = 0
        self.restart(names)

    def restart(self, names):
        self.epoch += 1
        self.store.drop(NODE)
        self.log = Log(Origin(NODE, self.epoch))
        self.store.adopt(self.log)
        for name in names:
            self.write(name)
        self.log.base = self.log.through

    def write(self, name, *, is_deleted=False):
        """Write a record, and return the page that broadcasts it."""
        log, seq = self.log, self.log.through + 1
        written = entry(name, seq, is_deleted=is_deleted)
        self.store.write(log, written)
        return Page(False, log.origin, log.base, log.floor, seq - 1, seq, False, (written,))

    def delete_and_purge(self, name):
        self.write(name, is_deleted=True)
        while self.log.tombstones:  # A transfer postpones the first purge.
            self.store.forget_deletes(before=lambda _: 1.0)
