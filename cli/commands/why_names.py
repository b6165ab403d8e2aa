"""The part of `svcmesh why` that explains a DNS name, rather than a whole service.

The verdicts are those that `resolve` shows. This module adds each instance's checks and history.
"""

from contextlib import suppress

from svcmesh.lib.golang.urls import path_segment
from svcmesh.lib.phrases import format_count
from svcmesh.routing.reasons import check_reason

from ..client import Client, ForbiddenError, Json, NotFoundError
from ..verdicts import Verdicts


def explain_name(client: Client, name: str, verdicts: Verdicts) -> dict[str, Json]:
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
    instances.sort(key=lambda one: (one["Answered"], one["Node"], one["ServiceID"]))
    return found | {
        "Summary": _summary(name, verdicts),
        "Service": verdicts.service,
        "Instances": instances,
        "Problems": problems,
    }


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


def _summary(name: str, verdicts: Verdicts) -> str:
    count = sum(one["Answered"] for one in verdicts.instances)
    instances = format_count(count, "instance") if count else "no instance"
    readable = " that your ACL token can read" if verdicts.is_filtered else ""
    policy = f", by routing policy {verdicts.policy}" if verdicts.policy else ""
    return f"{name.removesuffix('.')} resolves to {instances}{readable}{policy}"
