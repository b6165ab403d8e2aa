"""Warns about a host or external records that use much of a limit of the catalog."""

from collections.abc import Iterable, Iterator

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.capacity import HighUsage
from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import redact_node
from svcmesh.lib.files import format_size


def capacity_problems(found: Iterable[HighUsage], result_filter: ResultFilter) -> Iterator[Problem]:
    """Yield a warning for each high usage, naming what uses most."""
    for high in found:
        limits = high.limits
        if high.is_by_size:
            amount = f"{format_size(high.used.size_bytes)} of {format_size(limits.bytes_max)}"
            remedy = f"raise {limits.setting}"
        else:
            amount = f"{high.used.records:,} of {limits.records_max:,} catalog records"
            remedy = "spread the services over more " + ("hosts" if high.host else "datacenters")
        if high.host:
            subject = "its services and checks"
            cleanup = "`svcmesh services deregister -filter` on that host"
        else:
            subject, cleanup = "external records", "the HTTP API"
        yield ProblemSource(Subject.AGENT, high.host).warning(
            f"{subject} use {amount}; the largest share is {_largest(high, result_filter)}",
            "Every agent holds them in memory, and registrations are rejected at the limit. If "
            f"they are a leak, remove them with {cleanup}. Otherwise, {remedy}.",
        )


def _largest(high: HighUsage, result_filter: ResultFilter) -> str:
    what, service, node = high.largest
    if service:
        what = f'the service "{service}"' if result_filter.service(service) else "a hidden service"
    return f"{what} on {redact_node(node, result_filter)}" if node else what
