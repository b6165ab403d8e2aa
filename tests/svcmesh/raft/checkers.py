"""External checkers for Raft's safety properties.

They check election safety, log matching, leader completeness and state machine safety (Raft thesis,
figure 3.2), and the linearizability of client histories (`tests.svcmesh.raft.linearizability`).
"""

from svcmesh.raft.types import LogEntry, LogIndex, ServerId, Term
from tests.svcmesh.raft.cluster import SimCluster
from tests.svcmesh.raft.linearizability import Operation, inexplicable_keys
from tests.svcmesh.raft.servers import Observer, SimServer


class SafetyChecker(Observer):
    """Raises `AssertionError` as soon as a safety property is violated."""

    def __init__(self) -> None:
        self.leaders: dict[Term, ServerId] = {}
        self.committed: dict[LogIndex, LogEntry] = {}

    def on_leader(self, server: SimServer, term: Term) -> None:
        holder = self.leaders.setdefault(term, server.id)
        assert holder == server.id, f"{holder} and {server.id} lead term {term}"
        log = server.machine.log
        for index, entry in self.committed.items():
            if entry.term < term and index > log.snapshot.index:
                assert log.term(index) == entry.term, (
                    f"{server.id} leads term {term} without the committed entry {index}"
                )

    def on_commit(self, server: SimServer, entry: LogEntry) -> None:
        known = self.committed.setdefault(entry.index, entry)
        assert known == entry, f"{server.id} commits a different entry at {entry.index}"

    def check_logs(self, cluster: SimCluster) -> None:
        """Check that logs with an entry of the same index and term agree up to that entry."""
        servers = cluster.running
        for one in servers:
            for other in servers:
                if one.id < other.id:
                    _check_match(one, other)


def _check_match(one: SimServer, other: SimServer) -> None:
    first = max(one.machine.log.first_index, other.machine.log.first_index)
    last = min(one.machine.log.last_index, other.machine.log.last_index)
    has_matched = False
    for number in range(last, first - 1, -1):
        index = LogIndex(number)
        is_same = one.machine.log.term(index) == other.machine.log.term(index)
        assert is_same or not has_matched, f"{one.id} and {other.id} differ below a match: {index}"
        if is_same:
            a, b = (s.machine.log.between(LogIndex(index - 1), index)[0] for s in (one, other))
            assert a == b
        has_matched = has_matched or is_same


def check_linearizable(history: list[Operation]) -> None:
    """Raise unless the operations on each key fit into one order that respects real time."""
    keys = inexplicable_keys(history)
    assert not keys, f"no order explains what clients saw of {keys}"
