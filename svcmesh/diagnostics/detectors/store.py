"""The servers' group, and whether keys, sessions and locks can be used."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Severity, Subject
from svcmesh.diagnostics.redaction import node_called, nodes_called
from svcmesh.store.server.mismatch_monitor import unfounded
from svcmesh.store.server.no_leader import NoLeaderDiagnosis

_STORE: Final = ProblemSource(Subject.STORE)
WAITS: Final = "is Consul's, and cannot move to svcmesh's servers yet: they have no leader"

STRANDED: Final = (
    "was moving from Consul's servers to svcmesh's when these lost their leader: keys, sessions "
    "and locks cannot be used"
)
NONE_LEFT: Final = (
    "Is none of them left? `svcmesh migrate store -back -force` has Consul's store count again."
)


class LostConsul(Struct, frozen=True):
    """Consul's servers, which have no leader although their store counts."""

    down: Sequence[str] = ()
    """Nodes of those that have failed."""
    has_returned: bool = False
    """Whether svcmesh's store has counted until now, and can do so again."""


class StoreFacts(Struct, frozen=True):
    """What one agent knows of the servers."""

    servers: Sequence[KnownServer] = ()
    has_leader: bool = False
    leader: str = ""
    """Its node; empty: nobody says."""
    spare: int | None = None
    """How many more servers may fail; None: nobody says."""
    said: Sequence[str] = ()
    """What the store says by itself, in sentences that name servers."""
    unreached: Mapping[str, str] = {}
    """Servers that are alive and that this agent does not reach, and why."""
    outlook: NoLeaderDiagnosis | None = None
    """Without a leader: why, as far as that is known."""
    counts: bool = True
    """False: it is not these servers that have the keys, but Consul's."""
    is_missed: bool = True
    """Whether keys cannot be used without them. Also when Consul's store was moving to them."""
    lost_consul: LostConsul | None = None


def store_problems(
    facts: StoreFacts, sight: ResultFilter, failures: Callable[[Iterable[str]], list[Cause]]
) -> Iterator[Problem]:
    """Go through them; `failures` gives the causes why nodes are out, as far as they are seen."""
    if facts.lost_consul is not None:
        yield _consuls(facts.lost_consul, sight)
    if not facts.servers:
        return
    # Its sentences name servers, and are not made for each reader.
    may_hear = all(sight.node(one.name) for one in facts.servers)
    if not facts.has_leader:
        problem = _leaderless(facts, sight, failures, may_hear=may_hear)
        if not facts.is_missed:
            problem = replace(problem, severity=Severity.WARNING, text=WAITS)
        elif not facts.counts:
            problem = replace(problem, text=STRANDED, advice=f"{problem.advice} {NONE_LEFT}")
        yield problem
        return
    for text in facts.said if may_hear else ():
        yield _STORE.degraded("lacks servers", causes=(Cause(text),))
    for name, why in facts.unreached.items():
        yield _STORE.degraded(
            f"this agent does not reach {node_called(name, sight)}, which is alive",
            "Its port 8300 (ports.server) has to be open to this agent, and both have to "
            "accept each other's certificates. Without the other servers this agent could not use "
            "the store.",
            causes=(Cause(why),) if sight.node(name) else (),
        )


def _consuls(lost: LostConsul, sight: ResultFilter) -> Problem:
    """Consul's servers have no leader."""
    where = f"on {nodes_called(lost.down, sight)}" if lost.down else "there"
    undo = (
        " Can they not start? `svcmesh migrate store -force` has svcmesh's store count again."
        if lost.has_returned
        else ""
    )
    return _STORE.problem(
        Severity.OUTAGE,
        "is Consul's, whose servers have no leader: keys, sessions and locks cannot be used",
        f"Start Consul again {where}: its log says why it ended.{undo}",
    )


def _leaderless(
    facts: StoreFacts,
    sight: ResultFilter,
    failures: Callable[[Iterable[str]], list[Cause]],
    *,
    may_hear: bool,
) -> Problem:
    """Nobody leads, or nobody who can be reached from here."""
    outlook = facts.outlook
    seen = (Cause(outlook.why),) if outlook is not None and may_hear else ()
    if outlook is not None and outlook.may_be_well_elsewhere:
        return _STORE.problem(
            Severity.OUTAGE,
            "cannot be used from here: neither keys nor sessions nor locks",
            outlook.advice,
            causes=seen,
        )
    failed = [one.name for one in facts.servers if one.presence is ServerLiveness.FAILED]
    causes = failures(failed)
    known = [cause.since_utc for cause in causes if cause.since_utc is not None]
    waits_for = unfounded(facts.servers) if may_hear else None
    return _STORE.problem(
        Severity.OUTAGE,
        "has no leader: keys, sessions and locks cannot be used",
        waits_for or (_advice(facts.servers, failed, sight) if outlook is None else outlook.advice),
        since_utc=max(known, default=None),
        causes=(*seen, *causes),
    )


def _advice(servers: Sequence[KnownServer], failed: Sequence[str], sight: ResultFilter) -> str:
    if all(one.presence is ServerLiveness.ALIVE for one in servers):
        return "All servers are alive, and elect one within seconds. If not, their logs say why."
    start = f"Start {nodes_called(failed, sight)} again. " if failed else ""
    return (
        f"It takes a majority of the servers. {start}"
        "If their disks are lost, run svcmesh operator raft recover on one that is left."
    )
