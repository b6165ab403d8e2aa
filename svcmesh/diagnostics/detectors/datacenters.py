"""Detects remote datacenters that are unreachable or have no leader."""

from collections.abc import Iterator, Sequence

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.common.tags import wan_name
from svcmesh.cluster.wan.health import DcHealth
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import format_names, redact_nodes


def datacenter_problems(
    datacenters: Sequence[DcHealth], result_filter: ResultFilter
) -> Iterator[Problem]:
    """Yield the problems of remote datacenters. The local one must come first."""
    for datacenter in datacenters[1:]:  # Other detectors cover the local datacenter.
        source = ProblemSource(Subject.DATACENTER, datacenter.name)
        if datacenter.is_leaderless:
            yield source.degraded(
                "has no leader",
                "Its keys, sessions and locks are unavailable. To find the cause, run "
                "`svcmesh doctor` on one of its servers.",
                is_predicate=True,
            )
        if datacenter.without_path:
            yield source.degraded(
                f"cannot be reached from {redact_nodes(datacenter.without_path, result_filter)}",
                "Requests go through the other local servers, but writes that are sent to the HTTP "
                "API of these servers fail. Check their logs, and allow them to reach ports 8300 "
                "and 8302 of that datacenter's servers.",
                is_predicate=True,
            )
        if not datacenter.servers or not datacenter.is_lost:
            continue
        servers = "its server" if datacenter.servers == 1 else f"its {datacenter.servers} servers"
        silent = f"no gossip from {servers}: either the datacenter or the network to it is down"
        yield source.degraded(
            "does not answer",
            "Its KV store and services cannot be queried, and DNS may return its last instances. "
            "Check its servers, and ports 8300 and 8302 between the datacenters.",
            since_utc=datacenter.failed_utc,
            causes=(Cause(datacenter.why or silent), *_failed_members(datacenter, result_filter)),
            is_predicate=True,
        )


def _failed_members(datacenter: DcHealth, result_filter: ResultFilter) -> Iterator[Cause]:
    """Name the members that keep a datacenter listed, such as a server's former name."""
    names = [wan_name(name, datacenter.name) for name in datacenter.failed]
    if readable := [*filter(result_filter.node, names)]:
        yield Cause(
            f"failed in the WAN pool: {format_names(readable, count=len(names))}. If the "
            "datacenter is gone for good, run `svcmesh force-leave -wan NAME` on a server for each"
        )
