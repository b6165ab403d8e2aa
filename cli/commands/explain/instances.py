"""The instances that `svcmesh resolve` lists for a name.

The agent's verdicts say whether DNS returns an instance. Of another datacenter, the agent knows
only the instances that its DNS has received, and a Consul agent gives no verdicts at all. The
health API then completes the list, and its checks and tags suggest why an instance is missing.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from dnsserver.directory.instances import NodeAnswer, ServiceAnswer
from dnsserver.names import CONNECT, NodeName, ServiceName
from svcmesh.catalog.view.health import is_served
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.urls import path_segment
from svcmesh.routing.reasons import check_reason

from ...client import Client, Json
from .dns_answer import DnsAnswer, normalized_host
from .verdicts import Verdicts

REMOTE_TIMEOUT_S: Final = 5.0
"""How long to wait for another datacenter's catalog, whose servers may have gone silent."""
NOT_RECEIVED: Final = "the agent's DNS has not received it"
NOT_IN_ANSWER: Final = "it is not in the DNS answer"


@dataclass(frozen=True, slots=True)
class Instance:
    """An instance of the queried service. `reasons` says why DNS excludes it, if it does."""

    node: str
    service_id: str
    where: str
    is_answered: bool
    reasons: tuple[str, ...]
    is_hidden: bool
    """Whether the agent's ACL token for DNS is one of the reasons, or may be the only one."""


@dataclass(frozen=True, slots=True)
class CatalogEntry:
    """An instance as the health API lists it."""

    node: str
    service_id: str
    where: str
    hosts: frozenset[str]
    """Every address or host name that DNS might return for the instance."""
    dns_data: ServiceAnswer
    problems: tuple[str, ...]
    """The instance's failing checks, and the tag or port that it lacks."""


def from_verdict(verdict: Json) -> Instance:
    return Instance(
        ".".join(filter(None, (verdict["Node"], verdict["Datacenter"]))),
        verdict["ServiceID"],
        join_host_port(verdict["Address"], verdict["Port"]),
        verdict["Answered"],
        tuple(verdict["Reasons"]),
        bool(verdict["HiddenByACLs"]),
    )


def datacenter_query(name: ServiceName | NodeName) -> list[tuple[str, str]]:
    # Without `leader`, `discovery_max_stale` would hide that the datacenter is unreachable.
    return [("dc", name.datacenter), ("leader", "")] if name.datacenter else []


def fetch_entries(client: Client, name: ServiceName, *, only_passing: bool) -> list[CatalogEntry]:
    """List the instances of a name's service that the caller's token can read."""
    kind = "connect" if name.service.startswith(CONNECT) else "service"
    path = f"/v1/health/{kind}/{path_segment(name.service.removeprefix(CONNECT))}"
    query = [*datacenter_query(name), ("uncounted", ""), ("local-view", "")]
    listed = client.read(path, query, timeout_s=REMOTE_TIMEOUT_S).value
    return [_entry(one, name, only_passing) for one in listed]


def merge_instances(
    entries: Sequence[CatalogEntry], verdicts: Verdicts | None, answer: DnsAnswer
) -> list[Instance]:
    """Return `entries` with the agent's verdicts on the instances that its DNS has received.

    Those verdicts have no IDs, so they are matched by node, address and port. If the agent has
    given none, or ACLs have hidden some, the other entries are compared with `answer`.
    """
    received: dict[tuple[str, str], list[Instance]] = {}
    for verdict in () if verdicts is None else verdicts.instances:
        instance = from_verdict(verdict)
        received.setdefault((verdict["Node"], instance.where), []).append(instance)
    has_all_verdicts = verdicts is not None and not verdicts.is_filtered
    is_answer_complete = answer.lists_all(len(entries))
    instances = []
    # If two instances share their address and port, the healthy one is the one that was received.
    for entry in sorted(entries, key=lambda one: bool(one.problems)):
        if matches := received.get((entry.node, entry.where)):
            reasons = matches.pop().reasons
        elif entry.problems:
            reasons = entry.problems
        elif has_all_verdicts:
            reasons = (NOT_RECEIVED,)
        elif is_answer_complete and entry.hosts.isdisjoint(answer.hosts):
            reasons = (answer.address_problem(entry.dns_data) or NOT_IN_ANSWER,)
        else:
            reasons = ()
        is_hidden = reasons in ((NOT_RECEIVED,), (NOT_IN_ANSWER,)) and answer.has_result
        instances.append(
            Instance(entry.node, entry.service_id, entry.where, not reasons, reasons, is_hidden)
        )
    return [*instances, *chain.from_iterable(received.values())]


def _entry(listed: Json, name: ServiceName, only_passing: bool) -> CatalogEntry:
    node, service = listed["Node"], listed["Service"]
    problems = [
        check_reason(check["CheckID"], check["Status"], check.get("Output") or "")
        for check in listed["Checks"]
        if not is_served(check["Status"], only_passing=only_passing)
    ]
    if name.tag is not None and name.tag not in map(str.lower, service["Tags"] or ()):
        problems.append(f"it has no tag {name.tag}")
    named = [one["Port"] for one in service.get("Ports") or () if one["Name"].lower() == name.port]
    if name.port is not None and not named:
        problems.append(f"it has no port named {name.port}")
    address = service["Address"] or node["Address"]
    hosts = [address, *(one["Address"] for one in (service.get("TaggedAddresses") or {}).values())]
    if not service["Address"]:
        hosts += (node.get("TaggedAddresses") or {}).values()
    where = join_host_port(address, named[0] if named else service["Port"])
    return CatalogEntry(
        node["Node"],
        service["ID"],
        where,
        frozenset(map(normalized_host, hosts)),
        _dns_data(node, service),
        tuple(problems),
    )


def _dns_data(node: Json, service: Json) -> ServiceAnswer:
    """Return the addresses from which DNS chooses for an instance in the health API's format."""
    of_node, of_service = node.get("TaggedAddresses") or {}, service.get("TaggedAddresses") or {}
    tags = "lan_ipv4", "lan_ipv6"
    return ServiceAnswer(
        NodeAnswer(node["Node"], node["Address"], **{tag: of_node.get(tag, "") for tag in tags}),
        service["Service"],
        service["Address"],
        service["Port"],
        weight=1,
        **{tag: of_service[tag]["Address"] for tag in tags if tag in of_service},
    )
