"""Explains firewalls within a datacenter, past which the servers relay (`gossip/swim/hubs/`)."""

from collections.abc import Iterable, Iterator, Sequence

from msgspec import Struct

from gossip.swim.hubs.topology import DEPENDENTS_MAX
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import redact_node, redact_nodes


class RelayFacts(Struct, frozen=True):
    dependent_count: int = 0
    """The number of client agents that reach some other clients only through the servers."""
    is_overloaded: bool = False
    """Whether this server has reached a limit on relaying in the last minute."""


class BlockedPath(Struct, frozen=True):
    """A client agent and one of several servers, which are alive but cannot reach each other."""

    client: str
    server: str
    port: int


def relay_problems(facts: RelayFacts, name: str) -> Iterator[Problem]:
    """Yield the limits on relaying that the datacenter or the server `name` has exceeded."""
    if facts.dependent_count > DEPENDENTS_MAX:
        yield ProblemSource(Subject.AGENT).degraded(
            f"{facts.dependent_count} clients depend on the servers, which relay for only "
            f"{DEPENDENTS_MAX}: the others miss changes, and stay in DNS for long if they fail",
            "Allow gossip (ports.serf_lan) between more clients, or split the datacenter.",
        )
    if facts.is_overloaded:
        yield ProblemSource(Subject.AGENT, name).warning(
            "reached its limit for relaying in the last minute: changes and failures can be late",
            "That is normal after many hosts have failed. If it lasts, look for packet loss, and "
            "allow gossip (ports.serf_lan) between more clients.",
            is_predicate=True,
        )


def path_problems(paths: Iterable[BlockedPath], result_filter: ResultFilter) -> Iterator[Problem]:
    """Yield a warning for each server and port that some clients cannot reach."""
    clients: dict[tuple[str, int], list[str]] = {}
    for path in paths:
        if result_filter.node(path.client):
            clients.setdefault((path.server, path.port), []).append(path.client)
    for (server, port), names in clients.items():
        yield ProblemSource(Subject.AGENT).warning(
            f"{redact_nodes(names, result_filter)} cannot reach the server "
            f"{redact_node(server, result_filter)} on port {port}",
            "Allow gossip, by TCP and UDP in both directions, between every client and every "
            "server. Otherwise the failure of another server can cut a client off.",
        )


def dependence_notes(dependents: Sequence[str], result_filter: ResultFilter) -> list[str]:
    """Return a note that names the clients that depend on the servers, if there are any."""
    if not dependents:
        return []
    note = (
        "These clients cannot reach some other clients, and depend on the servers: "
        f"{redact_nodes(dependents, result_filter)}. Without servers, discovery between them and "
        "the other clients stops."
    )
    return [note]
