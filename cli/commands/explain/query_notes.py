"""Describes the outcome of a prepared query, for `why` and `resolve`."""

from collections.abc import Iterator

from dnsserver.names import QueryName
from svcmesh.lib.phrases import format_span

from ...client import Json
from .verdicts import Verdicts


def query_notes(name: QueryName, verdicts: Verdicts) -> Iterator[str]:
    """Yield what the list of instances does not show, such as the datacenter that answers."""
    service, remote = verdicts.service, verdicts.remote
    is_stored_here = bool(service)
    if verdicts.is_filtered:
        subject = f"service {service}" if is_stored_here else "the query"
        yield f"Your ACL token cannot read all instances of {subject}."
    elif is_stored_here and all(one["Datacenter"] for one in verdicts.instances):
        yield f"No instance of service {service} is registered in this datacenter."
    if remote is None:
        if verdicts.fails_over:
            yield "If no local instance matches, the query fails over to other datacenters."
        return
    if remote["Error"]:
        asked = ", ".join(remote["Candidates"]) if is_stored_here else name.datacenter
        yield f"DNS has no result from {asked or 'other datacenters'}: {remote['Error']}"
    elif remote["Datacenter"]:
        yield describe_source(remote)
    elif is_stored_here:
        yield _describe_empty_failover(service, remote)
    for datacenter in remote.get("Unknown", ()):
        yield f"The query's failover names {datacenter}, which is not a known datacenter."
    if not is_stored_here and not remote["Error"]:
        yield (
            f"To see why any instances are left out, run `svcmesh why {name.query}.query` on an "
            f"agent in {name.datacenter}."
        )


def describe_source(remote: Json) -> str:
    """Say which datacenter has answered, and whether its result is stale."""
    origin = "The query has failed over to" if remote["Failovers"] else "The answer comes from"
    source = f"{origin} {remote['Datacenter']}."
    if remote["StaleSeconds"] is None:
        return source
    return (
        f"{source} Its result is stale: it cannot be reached now, so DNS returns the last known "
        f"instances, from {format_span(remote['StaleSeconds'])} ago."
    )


def _describe_empty_failover(service: str, remote: Json) -> str:
    asked = remote["Candidates"][: remote["Failovers"]]
    if not asked:
        return "The query has asked no other datacenter."
    return (
        f"The failover found no instance in {', '.join(asked)}. To list the instances there, run "
        f"`svcmesh why {service}.service.{asked[0]}`."
    )
