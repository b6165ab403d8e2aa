"""Other data centers that nobody answers for."""

from collections.abc import Iterator, Sequence

from svcmesh.cluster.wan.health import DcHealth
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject


def datacenter_problems(found: Sequence[DcHealth]) -> Iterator[Problem]:
    """Those that are lost, as far as this one sees."""
    for one in found[1:]:  # how ours does is told by its own subjects
        if not one.servers or not one.is_lost:
            continue
        failed = "its server has" if one.servers == 1 else f"all {one.servers} servers have"
        yield ProblemSource(Subject.DATACENTER, one.name).degraded(
            "does not answer",
            "Its keys and services cannot be asked for, and no query fails over to it. Look "
            "at its servers, and at ports 8300 and 8302 between the two.",
            since_utc=one.failed_utc,
            causes=(Cause(one.why or f"{failed} failed"),),
        )
