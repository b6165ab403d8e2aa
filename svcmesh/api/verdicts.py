"""`/v1/internal/ui/verdicts`: the state of services and instances, and why. Not in Consul.

The web UI only formats these. What they say about DNS comes from the explainer of `why/dns`.
"""

import re
import time
from collections.abc import Generator, Iterator, Sequence
from typing import Final

from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.explanations import dns_explainer, require_own_catalog
from svcmesh.api.common.hash_blocking import POLL_INTERVAL_S, with_hash_blocking
from svcmesh.api.common.permissions import CATALOG
from svcmesh.api.common.readiness import ALONE, require_no_doubt, wait_for_catalog_sync
from svcmesh.api.components import Call
from svcmesh.api.overview import rest_s
from svcmesh.api.problems import cause_json
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.diagnostics.detectors.services import flapping_checks
from svcmesh.diagnostics.instance_verdicts import InstanceState, InstanceStatus, InstanceVerdicts
from svcmesh.diagnostics.problems import Problem
from svcmesh.diagnostics.service_verdicts import ServiceVerdicts
from svcmesh.lib.loop.time_slicing import collect, run_sliced
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.routing.explanation import Explanation, Verdict

Json = dict[str, object]

TAGS_SHOWN: Final = 3
"""The number of a service's tags whose DNS names are examined."""
REST_S_PER_SERVICE: Final = 0.0005
"""A watcher of all services pauses for about 50 times their CPU time, as for the overview."""
_LABEL: Final = re.compile(r"[\w-]{1,63}", re.ASCII)


def add_route(endpoints: Endpoints) -> None:
    handler = with_hash_blocking(endpoints.reads, verdicts, rest_s=_rest_s)
    endpoints.add("GET", "/v1/internal/ui/verdicts", handler, CATALOG, DcForwarding.ANY)


def _rest_s(call: Call) -> float:
    services_s = REST_S_PER_SERVICE * len(call.components.view.service_tags())
    return max(rest_s(call), services_s - POLL_INTERVAL_S)


async def verdicts(call: Call) -> Response:
    """List every service, or the instances of `?service=` or `?node=`, each with its state."""
    service, node = call.param("service"), call.param("node")
    if service and node:
        raise ApiError(400, "Invalid parameters: expected service or node, not both")
    require_own_catalog(call)
    await wait_for_catalog_sync(call)
    components, acl_filter = call.components, result_filter_of(call)
    problems = await components.findings.problems(acl_filter, has_clients=False, merges_nodes=True)
    head: Json = {"SeesAll": acl_filter.instances is None}
    if service:
        name, (rows, about) = "Instances", await _of_service(call, service, problems)
        head |= about
    elif node:
        name, rows = "Instances", await _of_node(call, node, problems)
    else:
        name, rows = "Services", await run_sliced(_of_all_services(call, problems))
    if not rows:
        require_no_doubt(call, is_diagnostic=True)
    headers = {ALONE: "true"} if components.readiness.is_alone else {}
    return await json_response(call, Rows(rows, lambda row: row, head=head, name=name), headers)


def _has_dns(call: Call) -> bool:
    return call.components.config.ports.dns > 0


def _service_verdicts(call: Call, problems: Sequence[Problem]) -> ServiceVerdicts:
    obstacle_of = dns_explainer(call).obstacle_of if _has_dns(call) else lambda _: ""
    return ServiceVerdicts(problems, obstacle_of, only_passing=call.components.router.only_passing)


def _instance_verdicts(call: Call, problems: Sequence[Problem]) -> InstanceVerdicts:
    components = call.components
    flapping = flapping_checks(components.view, components.changes, now_utc=time.time())
    return InstanceVerdicts(problems, flapping, is_alone=components.readiness.is_alone)


def _of_all_services(call: Call, problems: Sequence[Problem]) -> Generator[None, None, list[Json]]:
    view, acl_filter = call.components.view, result_filter_of(call)
    judge, may_read = _service_verdicts(call, problems), acl_filter.instances
    found: dict[str, Json] = {}
    for name in (*acl_filter.by_service(view.service_tags()), *judge.unanswered()):
        if name and name.lower() not in found:
            rows = [*filter(may_read, view.service_rows(name))]
            found[name.lower()] = _service_json(name, rows, judge)
            yield
    return [*found.values()]


def _service_json(name: str, rows: Sequence[ServiceRow], judge: ServiceVerdicts) -> Json:
    """Render a service. Empty fields are omitted, because there may be thousands of services."""
    status = judge.status_of(name, rows)
    found: Json = {
        "Name": name,
        "Status": status.status,
        "InstanceCount": len(rows),
        "HealthyCount": status.healthy_count,
        "Tags": sorted({tag for row in rows for tag in row.record.tags}),
        "Nodes": sorted({row.node.name for row in rows}),
    }
    if status.reason:
        found |= {"Reason": status.reason, "Cause": status.cause and cause_json(status.cause)}
    if status.obstacle:
        found["NotInDNS"] = status.obstacle
    return found


async def _of_node(call: Call, name: str, problems: Sequence[Problem]) -> list[Json]:
    node, judge = call.components.view.node(name), _instance_verdicts(call, problems)
    rows = filter(result_filter_of(call).instances, [*node.services.values()] if node else [])
    return await collect(_instance_json(row, judge.status_of(row)) for row in rows)


async def _of_service(
    call: Call, name: str, problems: Sequence[Problem]
) -> tuple[list[Json], Json]:
    """Return a service's instances, and the verdicts on the service and its DNS names."""
    acl_filter, judge = result_filter_of(call), _instance_verdicts(call, problems)
    rows = await collect(call.components.view.service(name), acl_filter.instances)
    if not (rows or acl_filter.service(name)):
        return [], {"Service": None, "Names": []}
    own = await dns_explainer(call).explain(name) if _has_dns(call) else None
    if own and own.routed and not acl_filter.policy(own.routed.policy):
        own = None  # Even the list of instances would reveal the policy's targets.

    def render() -> Iterator[Json]:
        for row in filter(lambda row: row.is_shown, rows):
            status, verdict = judge.status_of(row), own.local.get(row) if own else None
            yield _instance_json(row, status) | (_dns_json(status, verdict) if verdict else {})

    instances = await collect(render())
    service = _service_json(name, rows, _service_verdicts(call, problems))
    # A name may have an answer from instances that the token cannot read.
    names = await _names_json(call, name, rows, own) if own and not acl_filter.instances else []
    return instances, {"Service": service, "Names": names}


def _instance_json(row: ServiceRow, status: InstanceStatus) -> Json:
    return {
        "Node": row.node.name,
        "ServiceID": row.record.id,
        "Status": status.state,
        "Reason": status.reason,
        "HasAgent": row.node.is_own and not row.node.is_declared_failed,
    }


def _dns_json(status: InstanceStatus, verdict: Verdict) -> Json:
    """Render whether DNS returns an instance. Its state says most about the checks that fail."""
    by_checks = status.reason if verdict.checks else ""
    if by_checks and status.state in (InstanceState.WARNING, InstanceState.FLAPPING):
        by_checks = f"only_passing omits an instance with a warning ({by_checks})"
    reasons = filter(None, (by_checks, verdict.other, verdict.acls, verdict.policy))
    return {"Answered": verdict.is_returned, "Exclusion": "; ".join(reasons)}


async def _names_json(
    call: Call, service: str, rows: Sequence[ServiceRow], own: Explanation
) -> list[Json]:
    """Say whether DNS has an answer for the service's own name, and for its first tags."""
    tags = dict.fromkeys(tag for row in rows for tag in row.record.tags)
    names = {"": own}
    for tag in [*filter(_LABEL.fullmatch, tags)][:TAGS_SHOWN]:
        names[tag] = await dns_explainer(call).explain(service, tag)
    return [{"Tag": tag, "Answered": found.has_answer} for tag, found in names.items()]
