"""Detects Raft cluster problems that affect the KV store, sessions and locks."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.common.tags import SERVER_PORT_DEFAULT
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Ref, Severity, Subject
from svcmesh.diagnostics.redaction import redact_node, redact_nodes
from svcmesh.store.server.mismatch_monitor import bootstrap_problem
from svcmesh.store.server.no_leader import SEE_LOGS, NoLeaderDiagnosis

_STORE: Final = ProblemSource(Subject.STORE)
AWAIT_ELECTION: Final = (
    "All servers are alive and should elect a leader in seconds. If not, check their logs."
)
RESTORE: Final = (
    "If every server's disk is lost, keep the clients running, and restore a backup on a new "
    "server with `svcmesh init -restore`. See docs/operate/recovery.md."
)
CUTOVER_BLOCKED: Final = "cannot be migrated from Consul yet: the svcmesh servers have no leader"

CUTOVER_INTERRUPTED: Final = (
    "was being migrated from Consul when the svcmesh servers lost their leader: keys, sessions "
    "and locks are unavailable"
)
ROLLBACK_ADVICE: Final = (
    "If all of them are lost, roll back to Consul with `svcmesh migrate store -back -force`."
)


class ConsulOutage(Struct, frozen=True):
    """The state of Consul servers that hold the authoritative store but have no leader."""

    down: Sequence[str] = ()
    """Node names of the failed Consul servers."""
    is_rolled_back: bool = False
    """True if the svcmesh store was authoritative until a rollback, and can take over again."""


class StoreFacts(Struct, frozen=True):
    """One agent's view of the servers and the Raft cluster."""

    servers: Sequence[KnownServer] = ()
    has_leader: bool = False
    leader: str = ""
    """The leader's node name; empty if unknown."""
    spare: int | None = None
    """How many more servers can fail without losing quorum; None if unknown."""
    messages: Sequence[str] = ()
    """Problems that the store itself reports. The messages contain server names."""
    unreachable_servers: Mapping[str, str] = {}
    """Servers that are alive in gossip but unreachable from this agent, each with its error."""
    no_leader_diagnosis: NoLeaderDiagnosis | None = None
    """Why there is no leader; None if there is one or the reason is unknown."""
    is_authoritative: bool = True
    """False while Consul's servers hold the authoritative KV store."""
    is_required: bool = True
    """True if the KV store is unavailable without these servers, as it also is during a cutover."""
    consul_outage: ConsulOutage | None = None
    unwritable: Sequence[str] = ()
    """The servers that cannot write their data directory."""
    expired: Sequence[str] = ()
    """The servers, and this agent, if they have an expired certificate."""
    client: str = ""
    """This agent's node name if it is a client agent."""
    lacks_consul_servers: bool = False
    """True if Consul's store is authoritative, but this agent has no `consul.servers`."""


def store_problems(
    facts: StoreFacts, result_filter: ResultFilter, failures: Callable[[Iterable[str]], list[Cause]]
) -> Iterator[Problem]:
    """Yield the Raft cluster's problems. `failures` returns the causes of node failures.

    Each problem blames the agents of the servers that it involves.
    """
    if facts.lacks_consul_servers:
        yield _STORE.problem(
            Severity.OUTAGE,
            "is still on the Consul servers: keys, sessions and locks are unavailable here",
            "Set consul.servers on this agent, and restart it. Until then, its lookups can also "
            "fail or miss instances.",
            summary="This agent has no consul.servers",
            is_predicate=True,
        )
        return
    if facts.consul_outage is not None:
        yield _consul_outage_problem(facts.consul_outage, result_filter)
    if not facts.servers:
        return
    # The store's messages contain server names and are not redacted for each caller.
    sees_all_servers = all(result_filter.node(server.name) for server in facts.servers)
    servers = tuple(Ref(Subject.AGENT, server.name.lower()) for server in facts.servers)
    if not facts.has_leader:
        problem = _leaderless(facts, result_filter, failures, sees_all_servers=sees_all_servers)
        problem = _with_known_repairs(problem, facts, result_filter)
        if not facts.is_required:
            problem = replace(problem, severity=Severity.WARNING, text=CUTOVER_BLOCKED, summary="")
        elif not facts.is_authoritative:
            problem = replace(
                problem, text=CUTOVER_INTERRUPTED, advice=f"{problem.advice} {ROLLBACK_ADVICE}"
            )
        yield replace(problem, blames=servers)
        return
    for text in facts.messages if sees_all_servers else ():
        yield _STORE.degraded(
            "has missing servers", causes=(Cause(text),), is_predicate=True, blames=servers
        )
    agent = redact_node(facts.client, result_filter) if facts.client else "this agent"
    ports = {server.name: server.address[1] for server in facts.servers}
    for name, error in facts.unreachable_servers.items():
        server, port = redact_node(name, result_filter), ports.get(name, SERVER_PORT_DEFAULT)
        yield _STORE.problem(
            Severity.WARNING if facts.client else Severity.DEGRADED,
            f"{agent} cannot reach the server {server} on port {port}",
            "That port (ports.server) must be open to this agent, and each must accept the "
            "other's certificate. This agent depends on the other servers to use the store.",
            causes=(Cause(error),) if result_filter.node(name) else (),
            blames=(Ref(Subject.AGENT, name.lower()),),
        )


def _consul_outage_problem(outage: ConsulOutage, result_filter: ResultFilter) -> Problem:
    """Return the outage to report when the Consul servers have no leader."""
    where = f"on {redact_nodes(outage.down, result_filter)}" if outage.down else "on its servers"
    undo = (
        " If it cannot start, switch back to svcmesh with `svcmesh migrate store -force`."
        if outage.is_rolled_back
        else ""
    )
    return _STORE.problem(
        Severity.OUTAGE,
        "is on Consul servers that have no leader: keys, sessions and locks are unavailable",
        f"Restart Consul {where}, and check its log for why it stopped.{undo}",
        summary="The Consul servers have no leader",
        is_predicate=True,
    )


def _leaderless(
    facts: StoreFacts,
    result_filter: ResultFilter,
    failures: Callable[[Iterable[str]], list[Cause]],
    *,
    sees_all_servers: bool,
) -> Problem:
    """Return the outage to report when there is no leader, or this agent cannot reach it."""
    diagnosis = facts.no_leader_diagnosis
    seen = (Cause(diagnosis.reason),) if diagnosis is not None and sees_all_servers else ()
    failed = [server.name for server in facts.servers if server.presence is ServerLiveness.FAILED]
    because = f", because it has lost {redact_nodes(failed, result_filter)}" if failed else ""
    if diagnosis is not None and diagnosis.may_have_leader_elsewhere:
        return _STORE.problem(
            Severity.OUTAGE,
            "is unreachable from this agent: keys, sessions and locks are unavailable here",
            f"{diagnosis.advice} {RESTORE}" if _are_all_down(facts.servers) else diagnosis.advice,
            causes=seen,
            summary=f"This agent cannot reach a leader{because}",
            is_predicate=True,
        )
    causes = failures(failed)
    known = [cause.since_utc for cause in causes if cause.since_utc is not None]
    waits_for = bootstrap_problem(facts.servers) if sees_all_servers else None
    return _STORE.problem(
        Severity.OUTAGE,
        "has no leader: keys, sessions and locks are unavailable",
        waits_for
        or (
            _advice(facts.servers, failed, result_filter) if diagnosis is None else diagnosis.advice
        ),
        since_utc=max(known, default=None),
        causes=(*seen, *causes),
        summary=f"The cluster has no leader{because}",
        is_predicate=True,
    )


def _with_known_repairs(
    problem: Problem, facts: StoreFacts, result_filter: ResultFilter
) -> Problem:
    """Start the advice for a missing leader with the faults that keep live servers out of Raft."""
    repairs = []
    if facts.unwritable:
        repairs.append(
            f"Free or repair the disk of {redact_nodes(facts.unwritable, result_filter)}: a server "
            "that cannot write its data_dir cannot vote."
        )
    if facts.expired:
        repairs.append(
            f"Replace the expired certificate on {redact_nodes(facts.expired, result_filter)}, and "
            "reload the agent."
        )
    if not repairs or problem.advice not in (AWAIT_ELECTION, SEE_LOGS):
        repairs.append(problem.advice)
    return replace(problem, advice=" ".join(repairs))


def _are_all_down(servers: Sequence[KnownServer]) -> bool:
    return all(server.presence is not ServerLiveness.ALIVE for server in servers)


def _advice(
    servers: Sequence[KnownServer], failed: Sequence[str], result_filter: ResultFilter
) -> str:
    if all(server.presence is ServerLiveness.ALIVE for server in servers):
        return AWAIT_ELECTION
    start = f"Restart {redact_nodes(failed, result_filter)}. " if failed else ""
    if _are_all_down(servers):
        return f"{start}{RESTORE}"
    return (
        f"A quorum (majority) of servers is required. {start}"
        "If their disks are lost, run svcmesh operator raft recover on a surviving server."
    )
