"""Detects unreachable remote datacenters."""

from collections.abc import Iterator, Sequence

from svcmesh.cluster.wan.health import DcHealth
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject


def datacenter_problems(found: Sequence[DcHealth]) -> Iterator[Problem]:
    """Yield a problem for each unreachable remote datacenter. The local one must come first."""
    for one in found[1:]:  # Other detectors cover the local datacenter.
        if not one.servers or not one.is_lost:
            continue
        failed = "its server has" if one.servers == 1 else f"all {one.servers} servers have"
        yield ProblemSource(Subject.DATACENTER, one.name).degraded(
            "does not answer",
            "Its KV store and services cannot be queried, and no prepared query fails over to it. "
            "Check its servers, and ports 8300 and 8302 between the datacenters.",
            since_utc=one.failed_utc,
            causes=(Cause(one.why or f"{failed} failed"),),
        )
