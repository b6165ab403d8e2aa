"""Explains firewalls within a datacenter, past which the servers relay (`gossip/swim/hubs/`)."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Self

from msgspec import Struct

from gossip.swim.hubs.topology import DEPENDENTS_MAX, INBOUND, cause_for
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import redact_node, redact_nodes


class RelayFacts(Struct, frozen=True):
    dependent_count: int = 0
    """The number of client agents that reach some other clients only through the servers."""
    is_overloaded: bool = False
    """Whether this server has reached a limit on relaying in the last minute."""


class BlockedPath(Struct, frozen=True):
    """A client agent and one of several servers, both alive, between which a test has failed."""

    client: str
    server: str
    port: int
    is_to_client: bool = False
    """Whether the server ran the test. A test says nothing about the opposite direction."""


class Dependents(Struct, frozen=True):
    """The client agents for which the servers relay, grouped by the reason."""

    unreachable: tuple[str, ...] = ()
    """The clients to which other clients cannot connect, such as outbound-only hosts."""
    blocked: tuple[str, ...] = ()
    """The clients that cannot reach a client other than those."""

    @classmethod
    def from_causes(cls, causes: Mapping[str, str]) -> Self:
        """Group `Topology.causes`, without the clients that only report an unreachable client."""
        unreachable = tuple(name for name, cause in causes.items() if cause == INBOUND)
        explained = {INBOUND, *map(cause_for, unreachable)}
        blocked = tuple(name for name, cause in causes.items() if cause not in explained)
        return cls(unreachable, blocked)


def relay_problems(facts: RelayFacts, name: str) -> Iterator[Problem]:
    """Yield the limits on relaying that the datacenter or the server `name` has exceeded."""
    if facts.dependent_count > DEPENDENTS_MAX:
        yield ProblemSource(Subject.AGENT).degraded(
            f"{facts.dependent_count} clients depend on the servers, which relay for only "
            f"{DEPENDENTS_MAX}: the others rely on direct paths, and can miss changes",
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
    """Yield a warning for each server, port and direction that is blocked for some clients."""
    groups: dict[tuple[str, int, bool], list[str]] = {}
    for path in paths:
        if result_filter.node(path.client):
            groups.setdefault((path.server, path.port, path.is_to_client), []).append(path.client)
    for (server_name, port, is_to_client), names in groups.items():
        clients = redact_nodes(names, result_filter)
        server = f"the server {redact_node(server_name, result_filter)}"
        source, target = (server, clients) if is_to_client else (clients, server)
        yield ProblemSource(Subject.AGENT).warning(
            f"{source} cannot reach {target} on port {port}",
            "Allow gossip, by TCP and UDP in both directions, between every client and every "
            "server. Otherwise the failure of another server can cut a client off.",
        )


def dependence_notes(
    dependents: Dependents, own_name: str, result_filter: ResultFilter
) -> list[str]:
    """Return the notes that name the clients that depend on the servers, if there are any."""
    notes = []
    if own_name in dependents.unreachable:
        notes.append(
            "Other clients cannot connect to this agent. Unless this host is meant to be "
            "outbound-only, allow incoming TCP and UDP on its gossip port (ports.serf_lan)."
        )
    if dependents.unreachable:
        notes.append(
            "These clients accept no incoming gossip from some other clients, and depend on the "
            f"servers: {redact_nodes(dependents.unreachable, result_filter)}."
        )
    if dependents.blocked:
        notes.append(
            "These clients cannot reach some other clients, and depend on the servers: "
            f"{redact_nodes(dependents.blocked, result_filter)}. Without servers, discovery "
            "continues only between clients that reach each other."
        )
    return notes
