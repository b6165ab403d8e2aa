"""What the readers of all kinds of records put together, and what they cannot take."""

from collections import Counter
from collections.abc import Collection
from typing import IO, Any, Final, Protocol

from svcmesh.acl.records import Record
from svcmesh.catalog.records import Body
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.errors import SvcmeshError
from svcmesh.lib.phrases import first_of
from svcmesh.mesh import records as mesh
from svcmesh.migration.snapshot.stream import RawRecord

NAMED_MAX: Final = 3
"""Of what is refused for one reason so many are named."""

TENANTS: Final = "tenants"
PEERS: Final = "peers"
UNKNOWN: Final = "unknown"
KEYS: Final = "keys"
NODES: Final = "nodes"
QUERIES: Final = "queries"
AUTH_METHODS: Final = "auth-methods"
ACCESS: Final = "access"
MESH: Final = "mesh"
SKIPPABLE: Final = (TENANTS, PEERS, UNKNOWN, KEYS, NODES, QUERIES, AUTH_METHODS, ACCESS, MESH)
"""What `-skip` takes: of each, only those records are left out that would be refused."""


class UnsupportedRecordError(SvcmeshError):
    """A record has no counterpart here: the whole is refused, unless it is to be left out."""

    def __init__(self, kind: str, what: str) -> None:
        super().__init__(what)
        self.kind = kind


class StateBuilder:
    """The parts of a new state."""

    def __init__(
        self, keys: IO[bytes], skipped: Collection[str], agents: Collection[str] | None = None
    ) -> None:
        """Begin with nothing.

        Args:
            keys: Takes their rows, as they stand in a state.
            skipped: Kinds to leave out.
            agents: Nodes that have an agent of ours, in lower case; None: all members have one, or
                will.
        """
        self.keys, self.agents = keys, agents
        self.has_raw_names = False
        """Whether a key is no UTF-8."""
        self.sessions: list[list[Any]] = []
        self.external: dict[RecordKey, Body] = {}
        self.access: list[Record] = []
        self.mesh: list[mesh.Record] = []
        self.bootstrap_index = 0
        self.autopilot: dict[str, Any] = {}
        self.autopilot_index = 1
        self.notes: list[str] = []
        """What will not be as it was, in sentences."""
        self._skipped = skipped
        self._refused: dict[str, list[str]] = {}
        self._counts: Counter[str] = Counter()

    def refuse(self, error: UnsupportedRecordError) -> None:
        """Note what has no counterpart."""
        if error.kind in self._skipped:
            return
        self._counts[error.kind] += 1
        named = self._refused.setdefault(error.kind, [])
        if len(named) < NAMED_MAX:
            named.append(str(error))

    def problem(self) -> str | None:
        """Why it cannot be restored as it is, with the way out."""
        reasons = []
        for kind, named in self._refused.items():
            listed = first_of(named, NAMED_MAX, count=self._counts[kind])
            reasons.append(f"{listed} (leave out with -skip={kind})")
        return "; ".join(reasons) or None


class RecordReader(Protocol):
    """Takes the records of one kind; each module of one has a `Reader`."""

    def __init__(self, into: StateBuilder) -> None: ...

    def take(self, record: RawRecord) -> None:
        """Take one.

        Raises:
            UnsupportedRecordError: It has no counterpart.
            ValueError, TypeError, KeyError, AttributeError: It is none.
        """

    def finish(self) -> None:
        """All records have been taken."""
