"""A `ReplicaState` with a scripted member table, and factories for the pages that it receives."""

from svcmesh.catalog.records import Body, Kind, NodeId
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.digest import BUCKETS, Item, bucket_of
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page, Summary, Want
from svcmesh.catalog.replica.node_records import NodeRecordStore
from tests.svcmesh.catalog.replica.rows import service

EPOCH = 5
ALL_BUCKETS = tuple(range(BUCKETS))


def origin(node: str, epoch: int = EPOCH) -> Origin:
    return Origin(NodeId(node), epoch)


def bucket(node: str) -> int:
    return bucket_of(Item(False, node, 0))


def entry(seq: int, body: Body, *, node: str = "") -> Entry:
    return Entry(body_key(body, node=node), seq, encode_body(body), body, seq if node else 0)


def tombstone(seq: int, id: str, *, node: str = "") -> Entry:
    return Entry(RecordKey(node, Kind.SERVICE, id), seq, None, None, seq if node else 0)


def page(
    writer: str, after: int, through: int, *, is_external: bool = False, epoch: int = EPOCH
) -> Page:
    """Return a page that has the service "sN" at each sequence number N."""
    node = f"rack-{writer}" if is_external else ""
    entries = (entry(seq, service(f"s{seq}"), node=node) for seq in range(after + 1, through + 1))
    return Page(is_external, origin(writer, epoch), 0, 0, after, through, False, tuple(entries))


def summary(
    writer: str,
    through: int = 2,
    *,
    is_external: bool = False,
    epoch: int = EPOCH,
    floor: int = 0,
    hash: int = 0,
    loose: int = 0,
) -> Summary:
    return Summary(is_external, origin(writer, epoch), through, floor, hash, loose)


def want(
    writer: str, after: int = 0, *, is_external: bool = False, full_floor: int | None = None
) -> Want:
    return Want(is_external, origin(writer), after, full_floor)


class LocalState(ReplicaState):
    """The state of the node "me", whose member table also has the nodes "a" to "d"."""

    def __init__(self, config: ReplicaConfig | None = None) -> None:
        self.members = {"me", "a", "b", "c", "d"}
        self.failed: set[str] = set()
        super().__init__(
            config or ReplicaConfig(),
            node_id=NodeId("me"),
            is_bound=self.members.__contains__,
            has_failed=self.failed.__contains__,
            emit=lambda _effect: None,
            own_store=NodeRecordStore,
        )
        self.own.adopt(Log(origin("me")))

    def store(self, *pages: Page) -> list[Page]:
        return self.apply(pages, now=0.0)

    def publish(self, id: str) -> None:
        self.own.write(self.own_log, entry(self.own_log.through + 1, service(id)))

    def publish_external(self, id: str) -> None:
        new = entry(0, service(id), node="rack")
        self.external.write(origin("me"), [(new.key, new.raw, new.body)], now=0.0, wall_ms=0)

    def fail(self, node: str) -> None:
        self.failed.add(node)
        self.note_health(NodeId(node))
