"""Merges the problems of a failed zone, or of many failed nodes, into one. No I/O."""

from collections import Counter, defaultdict
from collections.abc import Generator, Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.records import NodeRecord
from svcmesh.diagnostics.failure_cause import PRESUMED_FAILURE
from svcmesh.diagnostics.problems import Problem, Ref, Severity, Subject

SEPARATE_MAX: Final = 5
"""Up to this many failed nodes keep a problem each, unless their zone is down."""
ZONE_FAILURES_MIN: Final = 3
"""A zone is down if at least this many of its nodes have failed, and they are the majority."""
NAMED_MAX: Final = 3
"""The number of nodes, the latest failures first, that a merged problem lists as causes."""

ADVICE: Final = (
    "`svcmesh members -status=failed` lists them, and `svcmesh why NODE` explains a failure. Nodes "
    "that are gone permanently expire after reconnect_timeout, or with `svcmesh force-leave`."
)
ZONE_ADVICE: Final = (
    "Check the zone's power and network, or the provider's status. "
    "`svcmesh members -status=failed` lists the hosts."
)


def merge_failed_nodes(
    problems: Sequence[Problem], members: Iterable[NodeRecord]
) -> Generator[None, None, list[Problem]]:
    """Merge the failed nodes of each zone that is down, and the rest if there are many.

    `members` are all nodes with an agent that the caller can read. A problem that blamed merged
    nodes blames the merged problems instead, first the one that has most of those nodes.
    """
    failed = {one.name: one for one in problems if one.is_host_up is not None}
    if len(failed) < ZONE_FAILURES_MIN:
        return list(problems)
    zones = defaultdict[str, list[str]](list)
    for member in members:
        zones[_zone_of(member)].append(member.name)
        yield
    merged: list[tuple[Problem, list[Problem]]] = []
    for zone, names in zones.items():
        count = sum(name in failed for name in names)
        # The only zone of a datacenter explains nothing.
        if zone and len(zones) > 1 and count >= max(ZONE_FAILURES_MIN, len(names) // 2 + 1):
            lost = [failed.pop(name) for name in names if name in failed]
            merged.append((_zone_problem(zone, lost, len(names)), lost))
    if len(failed) > SEPARATE_MAX:
        merged.append((_merged([*failed.values()]), [*failed.values()]))
    refs = {node.ref: problem.ref for problem, nodes in merged for node in nodes}
    found = [problem for problem, _ in merged]
    for problem in problems:
        if problem.is_host_up is None or problem.ref not in refs:
            found.append(_with_merged_blames(problem, refs))
        yield
    return found


def is_zone_down(problem: Problem) -> bool:
    """Return whether a problem is about a zone whose hosts have failed, and not only its agents."""
    return problem.subject is Subject.ZONE and problem.advice == ZONE_ADVICE


def describe_failures(failed: Sequence[Problem]) -> str:
    """Return the predicate for several failed nodes, such as `do not answer`."""
    without_agent = sum(bool(problem.is_host_up) for problem in failed)
    if without_agent == len(failed):
        return "have no running agent"
    return "do not answer" + (f" (no running agent on {without_agent})" if without_agent else "")


def _zone_of(node: NodeRecord) -> str:
    """Return a name that identifies the node's zone, or "" if it has none."""
    if node.locality is None or not node.locality.zone:
        # Clusters that predate Consul's `locality` often keep their zones in the node metadata.
        return node.meta.get("zone", "")
    region, zone = node.locality.region, node.locality.zone
    return zone if zone.startswith(region) else f"{region}/{zone}"


def _with_merged_blames(problem: Problem, refs: Mapping[Ref, Ref]) -> Problem:
    blames = Counter(refs.get(ref, ref) for ref in problem.blames)
    return replace(problem, blames=tuple(ref for ref, _ in blames.most_common()))


def _zone_problem(zone: str, failed: Sequence[Problem], size: int) -> Problem:
    hosts = f"{len(failed)} of {size} hosts"
    problem = replace(_merged(failed), subject=Subject.ZONE, name=zone, is_predicate=True)
    if all(node.is_host_up for node in failed):
        return replace(problem, text=f"has no running agent on {hosts}")
    return replace(problem, text=f"is down: {hosts}", advice=ZONE_ADVICE)


def _merged(failed: Sequence[Problem]) -> Problem:
    latest = sorted(failed, key=lambda problem: (-(problem.since_utc or 0.0), problem.name))
    causes = tuple(cause for problem in latest[:NAMED_MAX] for cause in problem.causes[:1])
    is_degraded = any(problem.severity is Severity.DEGRADED for problem in failed)
    is_cut_off = any(problem.advice == PRESUMED_FAILURE.advice for problem in failed)
    return Problem(
        Severity.DEGRADED if is_degraded else Severity.WARNING,
        Subject.NODE,
        "",
        f"{len(failed)} nodes {describe_failures(failed)}",
        # The median, because a few of the nodes may have failed long before, for other reasons.
        since_utc=latest[len(latest) // 2].since_utc,
        causes=causes,
        more_causes=len(failed) - len(causes),
        services=tuple(sorted({name for problem in failed for name in problem.services})),
        advice=PRESUMED_FAILURE.advice if is_cut_off else ADVICE,
        instance_count=sum(problem.instance_count for problem in failed),
        is_failed_member=all(problem.is_failed_member for problem in failed),
    )
