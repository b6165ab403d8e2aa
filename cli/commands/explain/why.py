"""`svcmesh why`: explains the state of a node or service from one agent's history."""

import textwrap
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from dnsserver.names import CONNECT, NodeName, QueryName, ServiceName
from dnsserver.wire.records import A
from svcmesh.catalog.tag_checks import TagResult, parse_tag_result
from svcmesh.lib.domains import display_domain
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.urls import path_segment
from svcmesh.lib.phrases import join_truncated

from ...client import CLIENT, Client, ForbiddenError, HttpStatusError, Json, NotFoundError, failing
from ...dns_names import (
    domain_settings,
    full_name,
    has_policy,
    is_remote,
    parse_dns_name,
    parse_short_name,
    require_local,
)
from ...errors import CommandError
from ...flags import command, flag, reject_empty
from ...output import echo, echo_lines
from ...tables import FORMAT, print_json, show
from ...terminal import Line, print_lines
from ...times import age, age_s, parse_timestamp, since
from ..preceding import authors_of, last_intention_change
from ..problems import problem_lines
from .other_datacenters import fetch_own_verdicts, not_asked_notes, remote_instance_notes
from .resolve import print_resolution
from .unknown_names import refusal, reject_datacenter_flag, unknown_service_notes
from .verdicts import fetch_verdicts
from .why_names import explain_name

OUTPUT_LINES_MAX: Final = 4
NODES_SHOWN: Final = 10
FLAPPING_S: Final = 600.0
FLAPPING_CHANGES: Final = 4
"""A check is flapping if its status changed this many times within `FLAPPING_S`."""
SYNCING: Final = "This agent has not synced its catalog yet, so it cannot tell what DNS returns."
NOT_RUN: Final = (
    "svcmesh does not run the checks of external services: their status is as last written"
)
_BODY: Final = " " * 6


@command(arguments="NAME")
def why(
    args: tuple[str, ...],
    client: Client = CLIENT,
    node: bool = flag("Treat NAME as a node."),
    service: bool = flag("Treat NAME as a service name or instance ID."),
    as_json: bool = FORMAT,
    from_: str | None = flag(
        "Show whether this service is allowed to connect to NAME, and why connections were "
        "denied. The exit code is 2 if it is not allowed.",
        "service",
        names=("from",),
    ),
) -> int | None:
    """Explain a node's status, or why a service instance is included in or excluded from DNS.

    NAME is a service instance ID, a service name or a node name. For a node, the output shows which
    members suspected it, confirmed or refuted the suspicion and declared it failed, when and why.
    For a service, it shows each relevant check, when its status changed, which agent observed it,
    and whether DNS returns the instance for SERVICE.service.consul to this host. That takes routing
    policies, suspected nodes and the agent's ACL token for DNS into account. For a service that was
    deregistered, it shows when and why.

    NAME can also be a DNS name, in full or as other commands print it: web.service.consul,
    primary.db, _db._primary or main.query. The output then says which instances DNS returns for
    that name, which datacenter answers, and whether its result is stale. If the agent's catalog
    cannot tell, as for db.service.dc2, the command sends a DNS query and prints what
    `svcmesh resolve` does. The exit code is 1 for an unknown name.
    """
    reject_datacenter_flag(args)
    if len(args) != 1:
        raise CommandError("Expected one argument: the name of a node, or of a service")
    reject_empty(**{"from": from_})  # Otherwise the exit code 0 would read as "allowed".
    if node and service:
        raise CommandError("Only one of -node or -service may be provided")
    if from_ and node:
        raise CommandError("-node may not be provided with -from: intentions apply to services")
    if from_:
        return _explain_connection(client, from_, args[0], as_json=as_json)
    with failing("Error retrieving the explanation"):
        found = _explain(client, args[0], is_node=node, is_service=service)
    # Scripts expect the fields of `resolve` for a query that has failed over.
    if found is None or (as_json and found.get("FailsOver")):
        is_known = print_resolution(client, args, as_json=as_json)
        return 0 if is_known else 1
    lines = [found["Summary"]] if "Summary" in found else []
    if lines := [*lines, *found.get("Notes", ())]:
        lines.append("")
    if found.get("Syncing"):
        lines += [SYNCING, ""]
    if "Instances" not in found:
        lines += node_report(found)
    elif found["Instances"]:
        lines += service_report(found)
    elif "Former" in found:
        name = found.get("Service", args[0])
        lines += _former_report(name, found)
        lines += [] if found.get("Syncing") else remote_instance_notes(client, name)
    show(found, lambda _: echo_lines(*lines), as_json=as_json)
    if not as_json and (problems := found.get("Problems")):
        print_lines([Line(), *problem_lines(problems, authors_of(client, problems))])
    return None


def _explain_connection(client: Client, source: str, destination: str, *, as_json: bool) -> int:
    """Print whether `source` may connect to `destination` and why. Return the exit code."""
    from ..intention import PATH, describe_denial

    with failing("Error retrieving the explanation"):
        query = [("source", source), ("destination", destination)]
        found = client.get(f"{PATH}/why", query)
    status = 0 if found["Allowed"] else 2
    if as_json:
        print_json(found)
        return status
    intention = found["Intention"]
    reason = f"no intention {'denies' if found['Allowed'] else 'allows'} it"
    if intention is not None:
        pair = f"{intention['SourceName']} => {intention['DestinationName']}, {intention['Action']}"
        reason = f"intention {intention['ID']} ({pair}), {since(intention['UpdatedAt'])}"
    echo_lines(f"{source} {'may' if found['Allowed'] else 'may not'} call {destination}: {reason}")
    if change := last_intention_change(client, source, destination):
        echo_lines(f"  {change}")
    if nodes := found.get("UnreachableNodes"):
        echo_lines(
            f"  This may not be in effect on {join_truncated(nodes, NODES_SHOWN)}: a node that "
            "cannot reach the servers keeps enforcing the intentions that it last received."
        )
    for denial in found["Refused"]:
        echo_lines(f"  {describe_denial(denial)}")
    return status


def _explain(client: Client, name: str, *, is_node: bool, is_service: bool) -> Json:
    """Return the explanation of `name`, or None if only a DNS query can tell its answer.

    `name` is read as a DNS name unless a service, instance or node has exactly that name.
    """
    found = None
    if "." in name:
        with suppress(CommandError, ForbiddenError):
            found = _fetch_explanation(client, name, is_node=False, is_service=False)
        is_dns_name = not _is_known(found)
        if is_dns_name and found and found.get("Syncing"):
            return _explain_while_syncing(client, name, is_node=is_node)
    else:
        # Try this first, because reading a routing policy waits for the catalog to sync.
        with suppress(CommandError, NotFoundError, ForbiddenError):
            found = _fetch_explanation(client, name, is_node=is_node, is_service=is_service)
            if "Instances" not in found or found.get("Syncing"):
                return found
            if any(one["Answered"] for one in found["Instances"]):
                return found
        # A policy can answer with the instances of other services, which a service's report lacks.
        is_dns_name = not is_node and has_policy(client, name)
        # `name` can also be the ID of an instance.
        service = found["Instances"][0]["Service"] if found and found["Instances"] else name
        if not (is_node or is_dns_name) and (verdicts := fetch_own_verdicts(client, service)):
            is_dns_name = verdicts.is_inherited and service.lower() == name.lower()
            if found and _is_known(found) and (notes := not_asked_notes(verdicts)):
                return found | {"Notes": notes}
    if is_dns_name:
        settings = domain_settings(client)
        domain = display_domain(settings["DNSDomain"], settings["DNSAltDomain"])
        dns_name = full_name(client, name, domain, settings)
        match parsed := parse_dns_name(dns_name, A, settings):
            case ServiceName() | QueryName() if not is_node:
                return _explain_dns_name(client, dns_name, parsed)
            case NodeName(node) if not is_service:
                require_local(client, name, parsed)
                name, is_node = node, True
            case _:
                pass
    return _explain_literal(client, name, is_node=is_node, is_service=is_service)


def _explain_while_syncing(client: Client, name: str, *, is_node: bool) -> Json:
    """Explain the local service or node in a DNS name, without any read that awaits the sync."""
    settings = domain_settings(client)
    local = (None, settings.get("Datacenter", "").lower())
    match parse_dns_name(name, A, settings) or parse_short_name(name):
        case NodeName(node, datacenter=datacenter) if datacenter in local:
            name, is_node = node, True
        case ServiceName(service, datacenter=datacenter) if datacenter in local:
            name = service.removeprefix(CONNECT)
        case NodeName() | ServiceName() | QueryName():
            raise CommandError(f"{SYNCING} Run `svcmesh doctor`.")
        case _:
            name = name if is_node else name.rpartition(".")[2]
    found = _fetch_explanation(client, name, is_node=is_node, is_service=not is_node)
    return found if is_node else {"Service": name, **found}


def _explain_dns_name(client: Client, name: str, parsed: ServiceName | QueryName) -> Json:
    is_mesh_name = isinstance(parsed, ServiceName) and parsed.service.startswith(CONNECT)
    if is_mesh_name or is_remote(client, parsed):
        return None  # Scripts expect the fields of `resolve` for these names.
    try:
        verdicts = fetch_verdicts(client, parsed)
    except ForbiddenError:
        raise
    except HttpStatusError:
        verdicts = None  # The catalog is incomplete, which both fallbacks report.
    # In coexistence mode, a service's verdicts lack the instances that Consul excludes.
    if verdicts is None or (verdicts.remote and isinstance(parsed, ServiceName)):
        match parsed:
            case ServiceName(service, None, None, None):
                return _explain_literal(client, service, is_node=False, is_service=True)
            case QueryName(query) if denied := refusal(client, "query", query):
                raise CommandError(denied)
            case _:
                return None
    if verdicts.fails_over and verdicts.remote is None:
        return None  # DNS asked no other datacenter, so there is no failover to explain.
    found = explain_name(client, name, parsed, verdicts)
    if verdicts.fails_over:
        return found | {"FailsOver": True}
    if not (found["Instances"] or "Former" in found):
        if verdicts.policy:
            return None  # `resolve` shows the state of each target, also in other datacenters.
        unknown = (
            f'No current or former service named "{verdicts.service}" is known in this datacenter'
        )
        if verdicts.is_filtered:
            unknown = f"Your ACL token cannot read the instances of service {verdicts.service}"
        if isinstance(parsed, QueryName):
            unknown += f". The prepared query {parsed.query} selects that service."
        raise CommandError("\n".join([unknown, *unknown_service_notes(client, verdicts.service)]))
    return found


def _explain_literal(client: Client, name: str, *, is_node: bool, is_service: bool) -> Json:
    try:
        return _fetch_explanation(client, name, is_node=is_node, is_service=is_service)
    except NotFoundError, ForbiddenError, CommandError:
        if not is_service:
            _reject_wan_member(client, name)
        if not is_node:
            for note in unknown_service_notes(client, name):
                echo(note, err=True)
        raise


def _reject_wan_member(client: Client, name: str) -> None:
    """Raise `CommandError` with advice if `svcmesh members -wan` lists `name`."""
    node, _, datacenter = name.rpartition(".")
    with suppress(HttpStatusError):
        members = client.get("/v1/agent/members", [("wan", "1")]) if node else None
        if any(member["Name"] == name for member in members or ()):
            raise CommandError(
                f"{name} is a member of the WAN pool: run `svcmesh why {node}` on an agent in "
                f"{datacenter}"
            )


def _is_known(found: Json) -> bool:
    """Return whether an explanation has a current or former service, instance or member."""
    if found is None:
        return False
    return "Instances" not in found or bool(found["Instances"] or found["Former"])


def _fetch_explanation(client: Client, name: str, *, is_node: bool, is_service: bool) -> Json:
    """Explain `name` as a registered service, else as a node, else as a former service."""
    path, service = path_segment(name), None
    if not is_node:
        try:
            service = client.get(f"/v1/agent/why/service/{path}", [("former", "")])
        except NotFoundError:
            if is_service:
                raise
    if service and (is_service or service["Instances"]):
        return service
    try:
        return client.get(f"/v1/agent/why/{path}")
    except (NotFoundError, ForbiddenError) as error:
        if service:
            return service
        if is_node or isinstance(error, ForbiddenError):
            raise
    raise CommandError(
        f'No current or former service, instance or member named "{name}" is known '
        "in this datacenter"
    )


def _former_report(name: str, found: dict[str, Json]) -> Iterator[str]:
    if found["Complete"]:
        yield f"{name} has no registered instance"
    else:
        yield f"{name} is not in this agent's catalog, which may be incomplete"
    for one in found["Former"]:
        instance = f"{one['ServiceID']} on {one['Node']}" if one["Node"] else one["Service"]
        at = parse_timestamp(one["At"])
        yield f"  {at:%Y-%m-%d %H:%M:%S}  {instance} was deregistered {one['Reason']}"


def node_report(found: dict[str, Json]) -> list[str]:
    """Return output lines with a member's status, followed by its failure detection timeline."""
    where = f" ({found['Address']})" if found["Address"] else ""
    verb = "has" if found["Status"] in ("failed", "left") else "is"
    lines = [f"{found['Node']} {verb} {found['Status']}{where}"]
    if not found["Timeline"]:
        return [*lines, "  this agent has no record of any suspicion"]
    return [*lines, *_timeline(found["Timeline"])]


def _timeline(steps: list[dict[str, Json]]) -> Iterator[str]:
    day = ""
    for step in steps:
        at = parse_timestamp(step["At"])
        if f"{at:%Y-%m-%d}" != day:
            day = f"{at:%Y-%m-%d}"
            yield f"  {day}"
        yield f"  {at:%H:%M:%S}.{at.microsecond // 1000:03}  {step['Text']}"


def service_report(found: dict[str, Json]) -> Iterator[str]:
    """Yield lines for each instance: whether DNS returns it, why not, and its other checks."""
    for number, instance in enumerate(found["Instances"]):
        if number:
            yield ""
        yield _headline(instance)
        excluding = [check for check in instance["Checks"] if check["Excludes"]]
        reasons = [*_other_reasons(instance)]
        for position, reason in enumerate(reasons):
            yield f"  {'and' if position else 'because'} {reason}"
        for position, check in enumerate(excluding, len(reasons)):
            yield f"  {'and' if position else 'because'} {_describe_check(check, instance, found)}"
            if check["Kind"] != "member":
                yield from _output(check)
                yield from _history(check)
            elif instance["Member"] is not None:
                yield from (f"    {line}" for line in _timeline(instance["Member"]["Timeline"]))
        for check in instance["Checks"]:
            if not check["Excludes"]:
                yield f"  {_describe_check(check, instance, found)}"
                if check["Status"] != "passing" or _tag_result(check):
                    yield from _output(check)
                if is_flapping(check):
                    yield from _history(check)
        if all(map(_tag_result, instance["Checks"])) and not instance.get("Datacenter"):
            yield "  it has no health checks"
        if instance["External"] and instance["Checks"]:
            yield f"  {NOT_RUN}"
        yield from _policy_lines(instance)
        if queries := instance.get("Queries"):
            more = ", and more" if instance.get("MoreQueries") else ""
            names = ", ".join(query["Name"] for query in queries)
            yield f"  prepared queries for it: {names}{more}"


def _other_reasons(instance: dict[str, Json]) -> Iterator[str]:
    """Yield why DNS leaves out an instance, apart from its checks."""
    yield from filter(None, (instance.get("HiddenByACLs"), instance.get("Omitted")))
    for policy in instance.get("Policies", ()):
        if policy["Reason"] and policy["Name"] == instance["Service"].lower():
            yield f"routing policy {policy['Name']} leaves it out: {policy['Reason']}"


def _policy_lines(instance: dict[str, Json]) -> Iterator[str]:
    """Yield a line for each routing policy that selects the instance, or is for one of its tags."""
    for policy in instance.get("Policies", ()):
        name = policy["Name"]
        if policy["Target"]:
            step = "" if policy["Step"] == "targets" else f" (step {policy['Step']})"
            yield f"  routing policy {name} selects it for the target {policy['Target']}{step}"
        elif policy["Reason"] and name != instance["Service"].lower():
            yield f"  routing policy {name} leaves it out of that name: {policy['Reason']}"


def _headline(instance: dict[str, Json]) -> str:
    where = join_host_port(instance["Address"], instance["Port"])
    is_named = instance["ServiceID"] not in ("", instance["Service"])
    description = (
        f"{instance['ServiceID']} ({instance['Service']})" if is_named else instance["Service"]
    )
    node = f"{instance['Node']}, which has no agent," if instance["External"] else instance["Node"]
    if datacenter := instance.get("Datacenter"):
        node += f".{datacenter}"
    verdict = "included in DNS" if instance["Answered"] else "excluded from DNS"
    return f"{description} on {node} at {where}: {verdict}"


def _tag_result(check: dict[str, Json]) -> TagResult | None:
    return parse_tag_result(check["Status"], check["Output"] or "")


def _describe_check(
    check: dict[str, Json], instance: dict[str, Json], found: dict[str, Json]
) -> str:
    seen = "" if instance["External"] else f", seen by {check['SeenBy']}"
    if result := _tag_result(check):
        return f"its tag check {check['CheckID']} is {result.state}{seen}"
    status = check["Status"]
    match check["Kind"]:
        case "member":
            state = "is alive" if status == "passing" else "has failed"
            description = f"its node {state}, according to {check['SeenBy']}"
        case "maintenance":
            subject = "its node" if check["CheckID"] == "_node_maintenance" else "it"
            description = f"{subject} is in maintenance"
        case kind:
            owner = "a check of its node" if kind == "node" else "its check"
            named = f" ({check['Name']})" if check["Name"] != check["CheckID"] else ""
            description = f"{owner} {check['CheckID']}{named} is {status}{seen}"
    return ", ".join(filter(None, (description, _since(check, found))))


def _since(check: dict[str, Json], found: dict[str, Json]) -> str:
    if check["Since"] is not None:
        return since(check["Since"])
    if check["Status"] == "passing":
        return ""  # it may be new: the history omits checks that pass from the start
    # The status is older than this agent's history.
    return f"for at least {age(found['RemembersSince'])}"


def _output(check: dict[str, Json]) -> list[str]:
    text = (check["Output"] or "").strip()
    lines = [line for line in text.splitlines() if line.strip()][:OUTPUT_LINES_MAX]
    return textwrap.indent("\n".join(lines), _BODY).splitlines()


def is_flapping(check: dict[str, Json]) -> bool:
    """Return whether a check changed status at least `FLAPPING_CHANGES` times in `FLAPPING_S`."""
    recent = [step for step in check["History"] if age_s(step["At"]) < FLAPPING_S]
    return len(recent) >= FLAPPING_CHANGES


def _history(check: dict[str, Json]) -> Iterator[str]:
    """Yield a check's earlier status changes, which reveal flapping."""
    for entry in check["History"][1:]:
        at = parse_timestamp(entry["At"])
        came = f"from {entry['From']} to" if entry["From"] else "appeared as"
        yield f"{_BODY}before: {at:%Y-%m-%d %H:%M:%S} {came} {entry['To'] or 'removed'}"
