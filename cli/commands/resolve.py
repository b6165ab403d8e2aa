"""`svcmesh resolve`: queries the agent's DNS and explains why instances are excluded."""

import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final, assert_never
from urllib.parse import urlsplit

from dnsserver import NodeAnswer, ServiceAnswer
from dnsserver.labels import encode_name, split_labels
from dnsserver.names import CONNECT, Name, NodeName, QueryName, ServiceName, as_service
from dnsserver.records import AAAA, CNAME, NOERROR, RCODE_NAMES, A
from svcmesh.catalog.view.health import is_served
from svcmesh.lib.domains import display_domain
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.urls import path_segment
from svcmesh.routing.reasons import address_reason, check_reason, has_ip_address

from ..client import CLIENT, Client, ForbiddenError, Json, NotFoundError, failing, get_agent_self
from ..dns_names import full_name, is_remote, parse_dns_name
from ..errors import ApiError, CommandError
from ..flags import command
from ..other_datacenters import remote_instance_notes
from ..output import echo_lines
from ..tables import FORMAT, show, table
from ..verdicts import Verdicts, fetch_verdicts
from .routing import describe_policy

if TYPE_CHECKING:
    from dnslib import DNSRecord

TIMEOUT_S: Final = 10.0
"""DNS timeout, long enough for a lookup in a remote datacenter."""
TYPES: Final = ("A", "AAAA", "ANY", "CNAME", "NS", "PTR", "SOA", "SRV", "TXT")
ACL_ADVICE: Final = (
    "DNS queries use the agent's ACL token for DNS, not yours. It needs read access to services "
    "and nodes: `svcmesh acl set-agent-token dns SECRET`."
)
CACHED_ANSWER: Final = "While a datacenter is unreachable, DNS returns its last known instances."
UNEXPLAINED_POLICY: Final = (
    "The name has a routing policy, which this agent cannot explain. The list of instances "
    "ignores the policy."
)


@dataclass(frozen=True, slots=True)
class Instance:
    """An instance of the queried service. `reasons` says why DNS excludes it, if it does."""

    node: str
    service_id: str
    where: str
    is_answered: bool
    reasons: tuple[str, ...]
    is_hidden: bool
    """Whether ACLs are one of the reasons."""


@command(arguments="NAME [TYPE]")
def resolve(args: tuple[str, ...], client: Client = CLIENT, as_json: bool = FORMAT) -> None:
    """Query the agent's DNS server and explain the answer.

    NAME is a domain name, an IP address, or a short name such as db, primary.db, db.service.dc2 or
    main.query. A name that ends in a dot is never completed. TYPE defaults to A, or PTR for an
    address. For a service or prepared query, the output lists every instance and the reasons why
    any are excluded. If the name has a routing policy, it also shows the step in effect and each
    target's share.

    The query uses TCP, which has the largest response size limit. It counts in `svcmesh lookups`,
    but the command's HTTP requests do not. The response is for the agent's ACL token for DNS, and
    the policy's steps are for your token. A note says if DNS may use a different step.
    """
    if not 1 <= len(args) <= 2:
        raise CommandError("Expected a name, optionally followed by a record type")
    print_resolution(client, args, as_json=as_json)


def print_resolution(client: Client, args: Sequence[str], *, as_json: bool) -> bool:
    """Look up the name and optional record type in `args`, and print the explained response.

    Return False if the name has no answer, and no known instance, policy or prepared query.
    """
    agent = get_agent_self(client)
    settings = agent["DebugConfig"]
    domain = settings["DNSDomain"]
    if not as_json:  # Scripts may depend on the names in the JSON output.
        domain = display_domain(domain, settings["DNSAltDomain"])
    with failing("Error completing the name"):
        name, type_ = _question(client, args, domain, settings)
    host, port = _dns_address(settings["DNSAddrs"], client.host)
    reply = _query_dns(host, port, name, type_)
    parsed_name = parse_dns_name(name, reply.q.qtype, settings)
    instances: list[Instance] = []
    is_listed = True
    routing: Json = None
    notes: list[str] = []
    verdicts, remote_query_note = None, ""
    if (subject := as_service(parsed_name)) is not None:
        address_type = reply.q.qtype if reply.q.qtype in (A, AAAA) else None
        with failing("Error retrieving service instances"):
            policy = _routing(client, subject)
            verdicts = fetch_verdicts(client, subject, type_ if address_type else "")
            if verdicts is not None:
                instances = [_explained_instance(one) for one in verdicts.instances]
                routing = policy if verdicts.policy else None
                if routing and settings.get("ACLsEnabled"):
                    notes += _token_notes(routing, verdicts)
            elif isinstance(parsed_name, ServiceName):
                try:
                    instances = _listed_instances(client, parsed_name, address_type, settings)
                except ApiError as error:
                    if not parsed_name.datacenter:
                        raise
                    is_listed = False
                    notes.append(f"Cannot list the instances in {parsed_name.datacenter}: {error}")
                    notes += [CACHED_ANSWER] if reply.rr else []
                if policy:
                    notes.append(UNEXPLAINED_POLICY)
            elif isinstance(subject, QueryName) and is_remote(client, subject):
                remote_query_note = _describe_remote_query(client, subject)
        instances.sort(key=lambda one: (not one.is_answered, one.node, one.service_id))
    status = RCODE_NAMES.get(reply.header.rcode, str(reply.header.rcode))
    is_unsure = status == "SERVFAIL" and not any(one.is_answered for one in instances)
    if subject is not None and is_unsure:
        notes.append(
            "The agent cannot tell whether the service has healthy instances: run `svcmesh doctor`."
        )
    if routing is not None:
        notes += _routing_notes(routing, reply.q.qtype)
    elif isinstance(subject, QueryName) and verdicts is not None:
        notes += _query_notes(verdicts)
        notes += _notes(parsed_name, instances, status, settings)
    elif remote_query_note:
        notes.append(remote_query_note)
    elif is_listed:
        notes += _existence_notes(client, parsed_name, instances, status, settings)
        notes += _notes(parsed_name, instances, status, settings)
    found = {
        "Name": name,
        "Type": type_,
        "Node": agent["Config"]["NodeName"],
        "Server": join_host_port(host, port),
        "Status": status,
        "Answers": [
            {"Name": str(record.rname), "TTL": record.ttl, "Type": _type_name(record.rtype),
             "Data": str(record.rdata)}
            for record in reply.rr
        ],
        "Routing": routing,
        "Instances": [
            {"Node": instance.node, "ServiceID": instance.service_id, "Address": instance.where,
             "Answered": instance.is_answered, "Reasons": instance.reasons}
            for instance in instances
        ],
        "Notes": [*notes, *_cname_notes(reply, settings)],
    }  # fmt: skip
    show(found, lambda found: echo_lines(*_report_lines(found)), as_json=as_json)
    fails_over = verdicts is not None and verdicts.fails_over
    return bool(reply.rr or instances or routing or fails_over or remote_query_note)


def _question(client: Client, args: Sequence[str], domain: str, settings: Json) -> tuple[str, str]:
    """Return the fully qualified name and the record type to query for these arguments."""
    name, type_ = args[0], args[1].upper() if len(args) == 2 else ""
    if type_ and type_ not in TYPES:
        raise CommandError(f"Unknown type: {args[1]}. Valid types are: {', '.join(TYPES)}")
    try:
        return f"{ip_address(name).reverse_pointer}.", type_ or "PTR"
    except ValueError:
        pass
    name = full_name(client, name, domain, settings)
    if encode_name(name) is None:
        raise CommandError(f"Not a domain name: {name}")
    return f"{name.removesuffix('.')}.", type_ or "A"


def _dns_address(urls: Sequence[str], api_host: str) -> tuple[str, int]:
    """Pick the agent's DNS listener in `urls` that this host can reach, as host and port.

    `api_host` is where the agent's HTTP API was reached. It replaces a wildcard address.
    """
    for url in urls:
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port or 0
        address = ip_address(host)
        if address.is_unspecified:
            return api_host, port
        if not address.is_loopback or _is_loopback(api_host):
            return host, port
    if not urls:
        raise CommandError("The agent does not serve DNS: its DNS port is disabled")
    raise CommandError(f"The agent serves DNS only on loopback ({urls[0]}): run this on its host")


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _query_dns(host: str, port: int, name: str, type_: str) -> "DNSRecord":
    # Lazy import: shell completion also loads this module.
    from dnslib import QTYPE, DNSError, DNSLabel, DNSQuestion, DNSRecord

    wire_name = encode_name(name)
    assert wire_name is not None, "it was checked"
    # Pass raw labels, because dnslib would encode non-ASCII names differently.
    question = DNSQuestion(DNSLabel(split_labels(wire_name)), getattr(QTYPE, type_))
    packet = DNSRecord(q=question).pack()
    try:
        with (
            socket.create_connection((host, port), TIMEOUT_S) as connection,
            connection.makefile("rb") as stream,
        ):
            connection.sendall(len(packet).to_bytes(2, "big") + packet)
            return DNSRecord.parse(stream.read(int.from_bytes(stream.read(2), "big")))
    except (OSError, DNSError) as error:
        where = join_host_port(host, port)
        raise CommandError(f"Error querying {where} over DNS: {error}") from None


def _type_name(number: int) -> str:
    from dnslib import QTYPE

    return str(QTYPE.get(number))


def _explained_instance(one: Json) -> Instance:
    return Instance(
        ".".join(filter(None, (one["Node"], one["Datacenter"]))),
        one["ServiceID"],
        join_host_port(one["Address"], one["Port"]),
        one["Answered"],
        tuple(one["Reasons"]),
        bool(one["HiddenByACLs"]),
    )


def _routing(client: Client, name: ServiceName | QueryName) -> Json:
    """Return the name's routing policy with its status, or None if it has no readable one."""
    if isinstance(name, QueryName) or name.datacenter or name.service.startswith(CONNECT):
        return None
    policy = path_segment(".".join(filter(None, (name.tag, name.service))))
    try:
        return client.get(f"/v1/routing/{policy}", [("status", ""), ("instances", "")])
    except (NotFoundError, ForbiddenError):
        return None


def _listed_instances(
    client: Client, name: ServiceName, address_type: int | None, settings: Json
) -> list[Instance]:
    """Explain a name that the agent has no verdicts for, from the list of its instances.

    These are the names in other datacenters and those of the service mesh, to which no routing
    policy applies.
    """
    query = [("dc", name.datacenter)] if name.datacenter else []
    kind = "connect" if name.service.startswith(CONNECT) else "service"
    service = path_segment(name.service.removeprefix(CONNECT))
    entries = client.get(f"/v1/health/{kind}/{service}", [*query, ("uncounted", "")])
    is_local = name.datacenter in (None, "", settings.get("Datacenter"))
    hidden = _hidden_by_acls(client, entries) if is_local and settings.get("ACLsEnabled") else {}
    listed = [
        (
            _listed_instance(entry, name.tag, settings["DNSOnlyPassing"], hidden),
            _addresses(entry["Node"], entry["Service"]),
        )
        for entry in entries
    ]
    has_ip = any(one.is_answered and has_ip_address(addresses) for one, addresses in listed)
    return [
        replace(one, is_answered=False, reasons=(reason,))
        if one.is_answered
        and (reason := address_reason(addresses, address_type, others_have_ip=has_ip))
        else one
        for one, addresses in listed
    ]


def _hidden_by_acls(client: Client, entries: Json) -> dict[tuple[str, str], str]:
    """Ask the agent why ACLs hide instances from DNS. Return the reasons by node and service ID."""
    hidden: dict[tuple[str, str], str] = {}
    for name in {entry["Service"]["Service"] for entry in entries}:
        # Without an explanation, `_existence_notes` still names ACLs as a possible cause.
        with suppress(ApiError):
            found = client.get(f"/v1/agent/why/service/{path_segment(name)}", [("by-name", "")])
            for one in found["Instances"]:
                hidden[one["Node"], one["ServiceID"]] = one.get("HiddenByACLs", "")
    return hidden


def _listed_instance(
    entry: Json, tag: str | None, only_passing: bool, hidden: Mapping[tuple[str, str], str]
) -> Instance:
    node, service = entry["Node"], entry["Service"]
    reasons = [
        check_reason(check["CheckID"], check["Status"], check.get("Output") or "")
        for check in entry["Checks"]
        if not is_served(check["Status"], only_passing=only_passing)
    ]
    if tag is not None and tag not in map(str.lower, service["Tags"] or ()):
        reasons.append(f"it has no tag {tag}")
    if denial := hidden.get((node["Node"], service["ID"])):
        reasons.append(denial)
    where = join_host_port(service["Address"] or node["Address"], service["Port"])
    return Instance(node["Node"], service["ID"], where, not reasons, tuple(reasons), bool(denial))


def _addresses(node: Json, service: Json) -> ServiceAnswer:
    service_addresses = {
        key: tagged["Address"] for key, tagged in (service.get("TaggedAddresses") or {}).items()
    }
    node_addresses = node.get("TaggedAddresses") or {}
    return ServiceAnswer(
        NodeAnswer(
            node["Node"],
            node["Address"],
            lan_ipv4=node_addresses.get("lan_ipv4", ""),
            lan_ipv6=node_addresses.get("lan_ipv6", ""),
        ),
        service["Service"],
        service["Address"],
        service["Port"],
        1,
        lan_ipv4=service_addresses.get("lan_ipv4", ""),
        lan_ipv6=service_addresses.get("lan_ipv6", ""),
    )


def _existence_notes(
    client: Client,
    parsed_name: Name | None,
    instances: Sequence[Instance],
    status: str,
    settings: Json,
) -> Iterator[str]:
    """Yield a note if the name does not exist, or if ACLs hide it from DNS or from the caller."""
    has_acls, is_missing = bool(settings.get("ACLsEnabled")), status == "NXDOMAIN"
    unless_hidden = ", or your ACL token cannot read it" if has_acls else ""
    match as_service(parsed_name):
        case ServiceName(service, datacenter=datacenter) if not instances and status != "SERVFAIL":
            mesh = " in the service mesh" if service.startswith(CONNECT) else ""
            name = service.removeprefix(CONNECT)
            if has_acls and status == "NOERROR":
                yield f"Your ACL token cannot read the instances of service {name}."
            else:
                yield f"No instance of service {name} is registered{mesh}{unless_hidden}."
                if not (mesh or datacenter):
                    yield from remote_instance_notes(client, name)
        case ServiceName() if has_acls:
            if any(one.is_hidden or (is_missing and one.is_answered) for one in instances):
                yield ACL_ADVICE
        case None if isinstance(parsed_name, NodeName) and is_missing:
            if has_acls and _node_exists(client, parsed_name):
                yield f"Node {parsed_name.node} exists, but ACLs hide it from DNS. {ACL_ADVICE}"
            else:
                yield f"No node is named {parsed_name.node}{unless_hidden}."
        case QueryName(query) if is_missing:
            yield f"No prepared query is named {query}, or it matches no instance."
            if has_acls:
                yield f"If the query has no token of its own: {ACL_ADVICE}"
        case ServiceName() | QueryName() | None:
            pass
        case other:
            assert_never(other)


def _node_exists(client: Client, name: NodeName) -> bool:
    query = [("dc", name.datacenter)] if name.datacenter else []
    with failing("Error retrieving the node"):
        return client.get(f"/v1/catalog/node/{path_segment(name.node)}", query) is not None


def _notes(
    parsed_name: Name | None, instances: Sequence[Instance], status: str, settings: Json
) -> Iterator[str]:
    """Yield additional explanations of the DNS response, such as its size limits."""
    answered = sum(instance.is_answered for instance in instances)
    match parsed_name:
        case None if status == "REFUSED":
            yield "The name is outside the agent's domains, and no recursors are configured."
        case QueryName(query, datacenter=datacenter) if status != "NXDOMAIN":
            path = f"/v1/query/{path_segment(query)}/explain"
            path += f"?dc={datacenter}" if datacenter else ""
            yield f"A prepared query selects the instances: see GET {path}."
        case _:
            pass
    if 0 < (limit := settings["DNSARecordLimit"]) < answered:
        yield f"Each response is limited to {limit} addresses (a_record_limit)."
    if (limit := min(8, settings["DNSUDPAnswerLimit"])) < answered:
        yield f"UDP responses without EDNS0 are limited to {limit} records (udp_answer_limit)."


def _describe_remote_query(client: Client, name: QueryName) -> str:
    """Return a note on a prepared query in another datacenter, or "" if it cannot be read."""
    path, shape = f"/v1/query/{path_segment(name.query)}/explain", {"Query": {"Service": dict}}
    try:
        query = client.get(path, [("dc", name.datacenter or "")], shape)["Query"]
    except ApiError:
        return ""
    return (
        f"The prepared query selects instances of service {query['Service']['Service']}. To see "
        f"why any are left out, run `svcmesh why {name.query}.query` on an agent in "
        f"{name.datacenter}."
    )


def _query_notes(verdicts: Verdicts) -> Iterator[str]:
    if verdicts.is_filtered:
        yield f"Your ACL token cannot read all instances of service {verdicts.service}."
    elif not verdicts.instances:
        yield f"No instance of service {verdicts.service} is registered in this datacenter."
    if verdicts.fails_over:
        yield "If no local instance matches, the query fails over to other datacenters."


def _token_notes(policy: Json, verdicts: Verdicts) -> Iterator[str]:
    """Yield a note if the policy's status for the caller's token may not hold for DNS."""
    is_hidden_from_dns = any(one["HiddenByACLs"] for one in verdicts.instances)
    if verdicts.is_filtered or is_hidden_from_dns or verdicts.step != policy["Step"]:
        yield (
            "The step and the stages above count the instances that your ACL token can read. "
            f"DNS uses the agent's token for DNS, and its step is {verdicts.step}."
        )
    if is_hidden_from_dns:
        yield ACL_ADVICE


def _routing_notes(policy: Json, type_: int) -> Iterator[str]:
    """Yield why one response of a routing policy has fewer instances than are selected."""
    if type_ not in (A, AAAA):
        return
    if sum(target["Share"] > 0 for stage in policy["Stages"] for target in stage["Targets"]) > 1:
        yield "Each response has the instances of one target, chosen at random by its share."
    if policy["Weighted"]:
        yield "Each response has one address, chosen at random by the instances' weights."
    yield from (f"Warning: {text}." for text in policy.get("Warnings", ()))


def _cname_notes(reply: "DNSRecord", settings: Json) -> Iterator[str]:
    """Yield a note if the answer ends in a CNAME that the agent has no recursors to follow."""
    if reply.q.qtype not in (A, AAAA) or not reply.rr or settings["DNSRecursors"]:
        return
    last = reply.rr[-1]
    if last.rtype == CNAME and reply.header.rcode == NOERROR and not reply.auth:
        yield (
            f"No recursors are configured, so the agent does not resolve {last.rdata} "
            "Set `recursors` if clients query the agent directly or through dnsmasq."
        )


def _report_lines(found: Json) -> Iterator[str]:
    yield f"{found['Name']} {found['Type']}: {found['Node']} answers {found['Status']}"
    if found["Answers"]:
        yield ""
        rows = [
            (row["Name"], str(row["TTL"]), row["Type"], row["Data"]) for row in found["Answers"]
        ]
        yield from table(("Name", "TTL", "Type", "Data"), rows).splitlines()
    if found["Routing"]:
        yield ""
        yield from describe_policy(found["Routing"])
    if found["Instances"]:
        yield ""
        shown = [
            (row["ServiceID"] or "-", row["Node"], row["Address"], "; ".join(row["Reasons"]) or "-")
            for row in found["Instances"]
        ]
        yield from table(("Instance", "Node", "Address", "Left out because"), shown).splitlines()
    if found["Notes"]:
        yield ""
        yield from found["Notes"]
