"""Keeps `svcmesh routing set` from writing a policy that takes a working name out of DNS."""

from collections.abc import Iterator

from svcmesh.catalog.records import RoutingRecord
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.urls import path_segment
from svcmesh.routing.definition import parse_policy
from svcmesh.routing.evaluation import Stage, Step, nearest_stages, stages_of
from svcmesh.routing.names import Target, split_name

from ..client import Client, Json, NotFoundError
from ..dns_names import TIMEOUT_S, known_datacenters, list_datacenters, may_be_datacenter
from ..errors import ApiError, CommandError


class _UncertainError(Exception):
    """ACLs may have hidden instances, or the agent may not know all datacenters."""


def require_instances(client: Client, name: str, body: Json) -> None:
    """Raise `CommandError` if `name` has instances, and would have none with the policy in `body`.

    Do nothing if that is uncertain, or if the policy is invalid, which the agent reports.
    """
    try:
        policy = parse_policy(name, body)
        empty = _empty_targets(client, policy)
        if not empty or not _has_instances(client, name):
            return
    except SvcmeshError, ApiError, _UncertainError:
        return
    lines = [
        f"Error: {name} has instances now, and would have none with this policy, because no "
        f"instance is healthy in: {', '.join(target.name for target in empty)}"
    ]
    datacenters = known_datacenters(client)
    lines += [
        f"For the datacenter {target.name}, use {name}.service.{target.name}"
        for target in empty
        if target.name in datacenters
    ]
    raise CommandError("\n".join([*lines, "Nothing was written. To write it anyway, add -force."]))


def _empty_targets(client: Client, policy: RoutingRecord) -> list[Target]:
    """Return all targets that can get traffic if none of them has an instance, else nothing."""
    empty = []
    for stage in _stages(client, policy):
        for one in (one for one in stage.targets if one.weight):
            found = _instances(client, one.target, includes_failing=policy.fails_open)
            if any(one.selector.has_tags(entry["Service"]["Tags"] or ()) for entry in found):
                return []
            empty.append(one.target)
    return empty


def _stages(client: Client, policy: RoutingRecord) -> Iterator[Stage]:
    yield from stages_of(policy, "")
    if policy.nearest_n:
        names, is_complete = list_datacenters(client)
        if not is_complete:
            raise _UncertainError
        yield from nearest_stages(policy, names[1 : 1 + policy.nearest_n])


def _has_instances(client: Client, name: str) -> bool:
    """Return whether `name` has instances under its present policy, or without one."""
    try:
        policy = client.get(f"/v1/routing/{path_segment(name)}", [("status", "")])
    except NotFoundError:
        return bool(_instances(client, split_name(name), includes_failing=False))
    return policy["Step"] not in (Step.NONE, Step.UNREACHABLE)


def _instances(client: Client, target: Target, *, includes_failing: bool) -> list[Json]:
    if target.datacenter and not may_be_datacenter(client, target.datacenter):
        return []
    query = [("uncounted", "")] if includes_failing else [("uncounted", ""), ("usable", "")]
    query += [("tag", target.tag)] if target.tag else []
    query += [("dc", target.datacenter)] if target.datacenter else []
    path = f"/v1/health/service/{path_segment(target.service)}"
    found: list[Json] = client.read(path, query, timeout_s=TIMEOUT_S).value
    if client.filtering.explain("service:read"):
        raise _UncertainError
    return found
