"""The part of `svcmesh why` that explains a DNS name, rather than a whole service.

The verdicts are those that `resolve` shows. This module adds each instance's checks and history.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from typing import Final

from dnsserver.names import QueryName, ServiceName
from dnsserver.wire.addresses import pack_address
from svcmesh.catalog.tag_checks import parse_tag_result
from svcmesh.lib.golang.urls import path_segment
from svcmesh.lib.phrases import format_count, join_truncated
from svcmesh.routing.reasons import check_reason

from ...client import Client, ForbiddenError, Json, NotFoundError
from ...dns_names import has_policy
from .other_datacenters import not_asked_notes
from .query_notes import query_notes
from .verdicts import Verdicts

TAGS_SHOWN: Final = 10


def explain_name(
    client: Client, name: str, parsed: ServiceName | QueryName, verdicts: Verdicts
) -> dict[str, Json]:
    """Return a name's explanation in the format of `/v1/agent/why/service/`, with `Summary`."""
    found: dict[str, Json] = {}
    details: dict[tuple[str, str], Json] = {}
    problems: list[Json] = []
    local = [one["Service"].lower() for one in verdicts.instances if not one["Datacenter"]]
    for service in dict.fromkeys([*local, verdicts.service.lower()]):
        with suppress(NotFoundError, ForbiddenError):
            path = f"/v1/agent/why/service/{path_segment(service)}"
            report = client.get(path, [("by-name", ""), ("former", "")])
            found |= report
            details |= {(one["Node"], one["ServiceID"]): one for one in report["Instances"]}
            problems += [one for one in report.get("Problems", ()) if one not in problems]
    instances = [
        _with_details(one, details.get((one["Node"], one["ServiceID"]), {}), verdicts)
        for one in verdicts.instances
    ]
    instances.sort(key=_relevance)
    if isinstance(parsed, QueryName):
        notes = query_notes(parsed, verdicts)
    elif verdicts.policy:
        notes = _policy_notes(verdicts)
    else:
        notes = chain(_tag_notes(parsed.tag, instances), _bypassed_policy_notes(client, parsed))
    return found | {
        "Summary": _summary(name, verdicts),
        "Notes": [*notes, *not_asked_notes(verdicts), *_alias_notes(name, verdicts)],
        "Service": verdicts.service,
        "Instances": instances,
        "Problems": problems,
    }


def _relevance(instance: Json) -> tuple[object, ...]:
    """Sort excluded instances first, and among them a failed primary before its replicas."""
    is_healthy = not any(check["Excludes"] for check in instance["Checks"])
    rank = instance["Answered"], bool(instance["Omitted"]), is_healthy
    return *rank, instance["Node"], instance["ServiceID"]


def _with_details(verdict: Json, details: Json, verdicts: Verdicts) -> dict[str, Json]:
    """Apply the verdict for a name to an instance's `details`, which are for its service's name.

    An instance in another datacenter has no details.
    """
    reasons, checks = verdict["Reasons"], []
    shown = {verdict["HiddenByACLs"]}
    for check in details.get("Checks", ()):
        reason = check_reason(check["CheckID"], check["Status"], check["Output"] or "")
        checks.append({**check, "Excludes": reason in reasons})
        shown.add(reason)
    policy = {
        "Name": verdicts.policy,
        "Step": verdicts.step,
        "Answered": verdict["Answered"],
        "Target": verdict["Target"],
        "Reason": verdict["ExcludedByPolicy"],
    }
    shown.add(policy["Reason"])
    return {
        "External": False,
        **details,
        **verdict,
        "Checks": checks,
        "Omitted": "; ".join(reason for reason in reasons if reason not in shown),
        "Policies": [policy] if verdicts.policy else [],
    }


def _policy_notes(verdicts: Verdicts) -> Iterator[str]:
    if verdicts.step == "stale":
        yield (
            f"The result is stale: {_answering_datacenters(verdicts) or 'its datacenter'} cannot "
            "be reached now, so DNS returns the last known instances."
        )
    elif verdicts.step == "unreachable":
        yield "A datacenter of the policy cannot be reached. `svcmesh resolve` shows each target."


def _bypassed_policy_notes(client: Client, name: ServiceName) -> Iterator[str]:
    if name.tag and has_policy(client, name.service):
        yield f"The routing policy of {name.service} does not apply to {name.tag}.{name.service}."


def _tag_notes(tag: str | None, instances: list[Json]) -> Iterator[str]:
    """Yield the existing tags if `tag` may be misspelled: no instance has it or checks for it."""
    checks = (check for one in instances for check in one["Checks"])
    results = (parse_tag_result(check["Status"], check["Output"] or "") for check in checks)
    if any(result and result.tag.lower() == tag for result in results):
        return
    tags = sorted({each.lower() for one in instances for each in one.get("Tags") or ()})
    if tag and tags and tag not in tags:
        yield f"The instances have these tags: {join_truncated(tags, TAGS_SHOWN)}."


def _alias_notes(name: str, verdicts: Verdicts) -> Iterator[str]:
    """Yield a note if DNS returns a CNAME, because the verdicts say nothing about its target."""
    addresses = [one["Address"] for one in verdicts.instances if one["Answered"]]
    if addresses and not any(map(pack_address, addresses)):
        yield (
            "DNS returns a host name, which may not resolve itself. To follow it, run "
            f"`svcmesh resolve {name.removesuffix('.')}`."
        )


def _answering_datacenters(verdicts: Verdicts) -> str:
    """Return the datacenters of the returned instances, or "" if all are local."""
    names = sorted({one["Datacenter"] for one in verdicts.instances if one["Answered"]})
    return " and ".join(name or "this datacenter" for name in names) if any(names) else ""


def _summary(name: str, verdicts: Verdicts) -> str:
    count = sum(one["Answered"] for one in verdicts.instances)
    instances = format_count(count, "instance") if count else "no instance"
    if datacenters := _answering_datacenters(verdicts):
        instances += f" in {datacenters}"
    readable = " that your ACL token can read" if verdicts.is_filtered else ""
    policy = f", by routing policy {verdicts.policy}" if verdicts.policy else ""
    if verdicts.is_inherited:
        policy = ", by the default routing policy"
    return f"{name.removesuffix('.')} resolves to {instances}{readable}{policy}"
