"""Detects Raft cluster problems that affect the KV store, sessions and locks."""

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
CUTOVER_BLOCKED: Final = "cannot be migrated from Consul yet: the svcmesh servers have no leader"

CUTOVER_INTERRUPTED: Final = (
    "was being migrated from Consul when the svcmesh servers lost their leader: keys, sessions "
    "and locks are unavailable"
)
ROLLBACK_ADVICE: Final = (
    "If all of them are lost, roll back to Consul with `svcmesh migrate store -back -force`."
)


class LostConsul(Struct, frozen=True):
    """The state of Consul servers that hold the authoritative store but have no leader."""

    down: Sequence[str] = ()
    """Node names of the failed Consul servers."""
    has_returned: bool = False
    """True if the svcmesh store was authoritative until a rollback, and can take over again."""


class StoreFacts(Struct, frozen=True):
    """One agent's view of the servers and the Raft cluster."""

    servers: Sequence[KnownServer] = ()
    has_leader: bool = False
    leader: str = ""
    """The leader's node name; empty if unknown."""
    spare: int | None = None
    """How many more servers can fail without losing quorum; None if unknown."""
    said: Sequence[str] = ()
    """Problems that the store itself reports. The messages contain server names."""
    unreached: Mapping[str, str] = {}
    """Servers that are alive in gossip but unreachable from this agent, each with its error."""
    outlook: NoLeaderDiagnosis | None = None
    """Why there is no leader; None if there is one or the reason is unknown."""
    counts: bool = True
    """False while Consul's servers hold the authoritative KV store."""
    is_missed: bool = True
    """True if the KV store is unavailable without these servers, as it also is during a cutover."""
    lost_consul: LostConsul | None = None


def store_problems(
    facts: StoreFacts, sight: ResultFilter, failures: Callable[[Iterable[str]], list[Cause]]
) -> Iterator[Problem]:
    """Yield the Raft cluster's problems. `failures` returns the causes of node failures."""
    if facts.lost_consul is not None:
        yield _consul_outage_problem(facts.lost_consul, sight)
    if not facts.servers:
        return
    # The store's messages contain server names and are not redacted for each caller.
    sees_all_servers = all(sight.node(server.name) for server in facts.servers)
    if not facts.has_leader:
        problem = _leaderless(facts, sight, failures, may_hear=sees_all_servers)
        if not facts.is_missed:
            problem = replace(problem, severity=Severity.WARNING, text=CUTOVER_BLOCKED)
        elif not facts.counts:
            problem = replace(
                problem, text=CUTOVER_INTERRUPTED, advice=f"{problem.advice} {ROLLBACK_ADVICE}"
            )
        yield problem
        return
    for text in facts.said if sees_all_servers else ():
        yield _STORE.degraded("has missing servers", causes=(Cause(text),))
    for name, error in facts.unreached.items():
        yield _STORE.degraded(
            f"this agent cannot reach {node_called(name, sight)}, which is alive",
            "Its port 8300 (ports.server) must be open to this agent, and each must accept the "
            "other's certificate. This agent depends on the other servers to use the store.",
            causes=(Cause(error),) if sight.node(name) else (),
        )


def _consul_outage_problem(outage: LostConsul, sight: ResultFilter) -> Problem:
    """Return the outage to report when the Consul servers have no leader."""
    where = f"on {nodes_called(outage.down, sight)}" if outage.down else "on its servers"
    undo = (
        " If it cannot start, switch back to svcmesh with `svcmesh migrate store -force`."
        if outage.has_returned
        else ""
    )
    return _STORE.problem(
        Severity.OUTAGE,
        "is on Consul servers that have no leader: keys, sessions and locks are unavailable",
        f"Restart Consul {where}, and check its log for why it stopped.{undo}",
    )


def _leaderless(
    facts: StoreFacts,
    sight: ResultFilter,
    failures: Callable[[Iterable[str]], list[Cause]],
    *,
    may_hear: bool,
) -> Problem:
    """Return the outage to report when there is no leader, or this agent cannot reach it."""
    diagnosis = facts.outlook
    seen = (Cause(diagnosis.why),) if diagnosis is not None and may_hear else ()
    if diagnosis is not None and diagnosis.may_be_well_elsewhere:
        return _STORE.problem(
            Severity.OUTAGE,
            "is unreachable from this agent: keys, sessions and locks are unavailable here",
            diagnosis.advice,
            causes=seen,
        )
    failed = [server.name for server in facts.servers if server.presence is ServerLiveness.FAILED]
    causes = failures(failed)
    known = [cause.since_utc for cause in causes if cause.since_utc is not None]
    waits_for = unfounded(facts.servers) if may_hear else None
    return _STORE.problem(
        Severity.OUTAGE,
        "has no leader: keys, sessions and locks are unavailable",
        waits_for
        or (_advice(facts.servers, failed, sight) if diagnosis is None else diagnosis.advice),
        since_utc=max(known, default=None),
        causes=(*seen, *causes),
    )


def _advice(servers: Sequence[KnownServer], failed: Sequence[str], sight: ResultFilter) -> str:
    if all(server.presence is ServerLiveness.ALIVE for server in servers):
        return (
            "All servers are alive and should elect a leader in seconds. If not, check their logs."
        )
    start = f"Restart {nodes_called(failed, sight)}. " if failed else ""
    return (
        f"A quorum (majority) of servers is required. {start}"
        "If their disks are lost, run svcmesh operator raft recover on a surviving server."
    )
