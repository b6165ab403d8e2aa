"""`svcmesh resolve`: queries the agent's DNS and explains why instances are excluded."""

import socket
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from dnsserver import DnsConfig, NodeAnswer, ServiceAnswer
from dnsserver.labels import encode_name, split_labels
from dnsserver.names import CONNECT, Name, NodeName, QueryName, ServiceName, parse_name
from dnsserver.pool import address_of, locate_all
from dnsserver.records import AAAA, CNAME, NOERROR, RCODE_NAMES, A
from dnsserver.suspects import may_omit
from dnsserver.zones import Zones
from svcmesh.catalog.records import NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX
from svcmesh.catalog.view.rows import SERF_CHECK_ID
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.urls import path_segment

from ..client import CLIENT, Client, ForbiddenError, Json, NotFoundError, failing, get_agent_self
from ..errors import ApiError, CommandError
from ..flags import command
from ..output import echo
from ..tables import FORMAT, show, table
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
SUSPECTED: Final = "its node is suspected to have failed"


@dataclass(frozen=True, slots=True)
class Instance:
    """An instance of the queried service. `reasons` says why DNS excludes it, if it does."""

    node: str
    service_id: str
    where: str
    reasons: tuple[str, ...]
    addresses: ServiceAnswer
    is_hidden: bool
    """Whether ACLs are one of the reasons."""
    target: str = ""
    """The routing target that selects the instance, if any."""


@command(arguments="NAME [TYPE]")
def resolve(args: tuple[str, ...], client: Client = CLIENT, as_json: bool = FORMAT) -> None:
    """Query the agent's DNS server and explain the answer.

    NAME is a domain name, an IP address or a service name. TYPE defaults to A, or PTR for an
    address. For a service, the output lists every instance and the reasons why any are excluded.
    If the name has a routing policy, it also shows the step in effect and each target's share.

    The query uses TCP, which has the largest response size limit.
    """
    if not 1 <= len(args) <= 2:
        raise CommandError("Expected a name, optionally followed by a record type")
    agent = get_agent_self(client)
    settings = agent["DebugConfig"]
    name, type_ = _question(args, settings["DNSDomain"])
    host, port = _dns_address(settings["DNSAddrs"], client.host)
    reply = _query_dns(host, port, name, type_)
    parsed_name = _parse_query_name(name, reply.q.qtype, settings)
    instances: list[Instance] = []
    routing: Json = None
    if isinstance(parsed_name, ServiceName):
        with failing("Error retrieving service instances"):
            routing = _routing(client, parsed_name)
            if routing is None:
                instances = _instances(client, parsed_name, settings)
            else:
                instances = _routed_instances(client, routing.pop("Instances"), settings)
            if _omits_suspects(parsed_name, settings):
                instances = _exclude_suspected(client, instances)
        if reply.q.qtype in (A, AAAA):
            instances = _exclude_by_address(instances, reply.q.qtype)
        instances.sort(key=lambda one: (bool(one.reasons), one.node, one.service_id))
    status = RCODE_NAMES.get(reply.header.rcode, str(reply.header.rcode))
    if routing is None:
        notes = [
            *_existence_notes(client, parsed_name, instances, status, settings),
            *_notes(parsed_name, instances, status, settings),
        ]
    else:
        notes = [*_routing_notes(routing, reply.q.qtype)]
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
             "Answered": not instance.reasons, "Reasons": instance.reasons}
            for instance in instances
        ],
        "Notes": [*notes, *_cname_notes(reply, settings)],
    }  # fmt: skip
    show(found, lambda found: echo("\n".join(_report_lines(found))), as_json=as_json)


def _question(args: Sequence[str], domain: str) -> tuple[str, str]:
    """Return the fully qualified name and the record type to query for these arguments."""
    name, type_ = args[0], args[1].upper() if len(args) == 2 else ""
    if type_ and type_ not in TYPES:
        raise CommandError(f"Unknown type: {args[1]}. Valid types are: {', '.join(TYPES)}")
    try:
        return f"{ip_address(name).reverse_pointer}.", type_ or "PTR"
    except ValueError:
        pass
    if "." not in name:
        name = f"{name}.service.{domain}"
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


def _parse_query_name(name: str, type_: int, settings: Json) -> Name | None:
    """Parse `name` as the agent does. Return None if it is outside the agent's domains."""
    zones = Zones(DnsConfig(domain=settings["DNSDomain"], alt_domain=settings["DNSAltDomain"]))
    labels = split_labels((encode_name(name) or b"\0").lower())
    zone = zones.find(labels)
    return None if zone is None else parse_name(labels[: -len(zone.labels)], type_)


def _instances(client: Client, service_name: ServiceName, settings: Json) -> list[Instance]:
    query = [("dc", service_name.datacenter)] if service_name.datacenter else []
    kind = "connect" if service_name.service.startswith(CONNECT) else "service"
    name = service_name.service.removeprefix(CONNECT)
    entries = client.get(f"/v1/health/{kind}/{path_segment(name)}", [*query, ("uncounted", "")])
    is_local = service_name.datacenter in (None, "", settings.get("Datacenter"))
    hidden = _hidden_by_acls(client, entries) if is_local and settings.get("ACLsEnabled") else {}
    only_passing = settings["DNSOnlyPassing"]
    return [_instance(entry, service_name.tag, only_passing, hidden) for entry in entries]


def _routing(client: Client, name: ServiceName) -> Json:
    """Return the name's routing policy with its status, or None if it has no readable one."""
    if name.datacenter or name.service.startswith(CONNECT):
        return None
    policy = ".".join(filter(None, (name.tag, name.service)))
    try:
        return client.get(
            f"/v1/routing/{path_segment(policy)}", [("status", ""), ("instances", "")]
        )
    except (NotFoundError, ForbiddenError):
        return None  # Consul and older agents also respond with 404.


def _routed_instances(client: Client, verdicts: Json, settings: Json) -> list[Instance]:
    """Combine a routing policy's verdict on each instance with the instance's health."""
    services = {one["Service"].lower() for one in verdicts if not one["Datacenter"]}
    local = {
        (instance.node, instance.service_id): instance
        for service in sorted(services)
        for instance in _instances(client, ServiceName(service, None, None), settings)
    }
    found: list[Instance] = []
    for one in verdicts:
        if datacenter := one["Datacenter"]:
            node, address, port = one["Node"], one["Address"], one["Port"]
            answer = ServiceAnswer(NodeAnswer(node, address), one["Service"], address, port, 1)
            where = join_host_port(address, port)
            found.append(
                Instance(f"{node}.{datacenter}", "", where, (), answer, False, one["Target"])
            )
        elif (instance := local.get((one["Node"], one["ServiceID"]))) is not None:
            is_returned = one["Target"] and not instance.is_hidden
            reasons = () if is_returned else (*instance.reasons, *filter(None, [one["Reason"]]))
            found.append(replace(instance, reasons=reasons, target=one["Target"]))
    return found


def _hidden_by_acls(client: Client, entries: Json) -> dict[tuple[str, str], str]:
    """Ask the agent why ACLs hide instances from DNS. Return the reasons by node and service ID."""
    # Without an explanation, `_existence_notes` still names ACLs as a possible cause.
    explained = _explain(client, (entry["Service"]["Service"] for entry in entries))
    return {key: one.get("HiddenByACLs", "") for key, one in explained.items()}


def _explain(client: Client, services: Iterable[str]) -> dict[tuple[str, str], Json]:
    """Return the agent's explanations of these services' instances, by node and service ID."""
    explained: dict[tuple[str, str], Json] = {}
    for name in set(services):
        with suppress(ApiError):
            found = client.get(f"/v1/agent/why/service/{path_segment(name)}", [("by-name", "")])
            explained |= {(one["Node"], one["ServiceID"]): one for one in found["Instances"]}
    return explained


def _omits_suspects(name: ServiceName, settings: Json) -> bool:
    is_plain = not name.datacenter and not name.service.startswith(CONNECT)
    return is_plain and bool(settings.get("DNSOmitSuspectedNodes"))


def _exclude_suspected(client: Client, instances: list[Instance]) -> list[Instance]:
    """Add a reason to each chosen instance that DNS omits because its node is suspected."""
    # Instances in other datacenters have no service ID.
    chosen = [one for one in instances if not one.reasons and one.service_id]
    explained = _explain(client, (one.addresses.service for one in chosen))
    suspected = {key for key, one in explained.items() if one.get("Suspected")}
    totals = Counter(one.target for one in chosen)
    counts = Counter(one.target for one in chosen if (one.node, one.service_id) in suspected)
    return [
        replace(one, reasons=(SUSPECTED,))
        if not one.reasons
        and (one.node, one.service_id) in suspected
        and may_omit(counts[one.target], totals[one.target])
        else one
        for one in instances
    ]


def _instance(
    entry: Json, tag: str | None, only_passing: bool, hidden: Mapping[tuple[str, str], str]
) -> Instance:
    node, service = entry["Node"], entry["Service"]
    reasons = [
        _exclusion_reason(item)
        for item in entry["Checks"]
        if _excludes(item["Status"], only_passing)
    ]
    if tag is not None and tag not in [
        service_tag.lower() for service_tag in service["Tags"] or ()
    ]:
        reasons.append(f"it has no tag {tag}")
    if denial := hidden.get((node["Node"], service["ID"])):
        reasons.append(denial)
    where = join_host_port(service["Address"] or node["Address"], service["Port"])
    addresses = _addresses(node, service)
    return Instance(node["Node"], service["ID"], where, tuple(reasons), addresses, bool(denial))


def _exclude_by_address(instances: list[Instance], type_: int) -> list[Instance]:
    """Add a reason to each instance whose address cannot be in an A or AAAA response."""
    with_ip = {
        one.target for one in instances if not one.reasons and locate_all(one.addresses).packed
    }

    def explain(one: Instance) -> Instance:
        is_named = locate_all(one.addresses).host is not None
        if address_of(one.addresses, type_) is not None or (is_named and one.target not in with_ip):
            return one
        reason = (
            "it has a host name, and other instances have IP addresses"
            if is_named
            else f"it has no IPv{4 if type_ == A else 6} address"
        )
        return replace(one, reasons=(*one.reasons, reason))

    return list(map(explain, instances))


def _excludes(status: str, only_passing: bool) -> bool:
    return status == "critical" or (only_passing and status != "passing")


def _exclusion_reason(check: Json) -> str:
    check_id = check["CheckID"]
    if check_id == SERF_CHECK_ID:
        return "its node has failed"
    if check_id == NODE_MAINTENANCE:
        return "its node is in maintenance"
    if check_id.startswith(SERVICE_MAINTENANCE_PREFIX):
        return "it is in maintenance"
    return f"check {check_id} is {check['Status']}"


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
    match parsed_name:
        case ServiceName(service) if not instances:
            mesh = " in the service mesh" if service.startswith(CONNECT) else ""
            name = service.removeprefix(CONNECT)
            if has_acls and status == "NOERROR":
                yield f"Your ACL token cannot read the instances of service {name}."
            else:
                yield f"No instance of service {name} is registered{mesh}{unless_hidden}."
        case ServiceName() if has_acls:
            if any(one.is_hidden or (is_missing and not one.reasons) for one in instances):
                yield ACL_ADVICE
        case NodeName(node) if is_missing:
            if has_acls and _node_exists(client, parsed_name):
                yield f"Node {node} exists, but ACLs hide it from DNS. {ACL_ADVICE}"
            else:
                yield f"No node is named {node}{unless_hidden}."
        case QueryName(query) if is_missing:
            yield f"No prepared query is named {query}, or it matches no instance."
            if has_acls:
                yield f"If the query has no token of its own: {ACL_ADVICE}"
        case _:
            pass


def _node_exists(client: Client, name: NodeName) -> bool:
    query = [("dc", name.datacenter)] if name.datacenter else []
    with failing("Error retrieving the node"):
        return client.get(f"/v1/catalog/node/{path_segment(name.node)}", query) is not None


def _notes(
    parsed_name: Name | None, instances: Sequence[Instance], status: str, settings: Json
) -> Iterator[str]:
    """Yield additional explanations of the DNS response, such as its size limits."""
    answered = sum(not instance.reasons for instance in instances)
    match parsed_name:
        case None if status == "REFUSED":
            yield "The name is outside the agent's domains, and no recursors are configured."
        case QueryName(query) if status != "NXDOMAIN":
            path = f"/v1/query/{path_segment(query)}/explain"
            yield f"A prepared query selects the instances: see GET {path}."
        case _:
            pass
    if 0 < (limit := settings["DNSARecordLimit"]) < answered:
        yield f"Each response is limited to {limit} addresses (a_record_limit)."
    if (limit := min(8, settings["DNSUDPAnswerLimit"])) < answered:
        yield f"UDP responses without EDNS0 are limited to {limit} records (udp_answer_limit)."


def _routing_notes(policy: Json, type_: int) -> Iterator[str]:
    """Yield why one response of a routing policy has fewer instances than are selected."""
    if type_ not in (A, AAAA):
        return
    if sum(target["Share"] > 0 for stage in policy["Stages"] for target in stage["Targets"]) > 1:
        yield "Each response has the instances of one target, chosen at random by its share."
    if policy["Weighted"]:
        yield "Each response has one address, chosen at random by the instances' weights."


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
        yield table(("Name", "TTL", "Type", "Data"), rows)
    if found["Routing"]:
        yield ""
        yield from describe_policy(found["Routing"])
    if found["Instances"]:
        yield ""
        shown = [
            (row["ServiceID"] or "-", row["Node"], row["Address"], "; ".join(row["Reasons"]) or "-")
            for row in found["Instances"]
        ]
        yield table(("Instance", "Node", "Address", "Left out because"), shown)
    if found["Notes"]:
        yield ""
        yield from found["Notes"]
