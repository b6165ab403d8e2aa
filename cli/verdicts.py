"""Fetches the agent's verdicts on a DNS name: whether DNS returns each instance, or why not.

`why` and `resolve` both show these verdicts.
"""

from dataclasses import dataclass
from typing import Final

from dnsserver.names import CONNECT, QueryName, ServiceName
from svcmesh.lib.golang.urls import path_segment

from .client import Client, HttpStatusError, Json
from .dns_names import is_remote

FILTERED_HEADER: Final = "X-Consul-Results-Filtered-By-ACLs"


@dataclass(frozen=True, slots=True)
class Verdicts:
    service: str
    instances: list[Json]
    policy: str
    """The name of the routing policy that DNS follows, or ""."""
    step: str
    """The step of that policy that is in effect."""
    fails_over: bool
    """Whether a prepared query may return instances of other datacenters, which are not listed."""
    is_filtered: bool
    """Whether ACLs hide instances from the caller."""


def fetch_verdicts(
    client: Client, name: ServiceName | QueryName, address_type: str = ""
) -> Verdicts | None:
    """Return the verdicts for responses of type A or AAAA, or by default for those of any type.

    Return None if the agent has none: for another datacenter, the service mesh or an unknown query.
    """
    query = [("type", address_type)] if address_type else []
    if isinstance(name, QueryName):
        path = f"query/{path_segment(name.query)}"
    elif name.service.startswith(CONNECT):
        return None
    else:
        path = f"dns/{path_segment(name.service)}"
        query += [("tag", name.tag)] if name.tag else []
        query += [("direct", "")] if name.datacenter else []
    if is_remote(client, name):
        return None
    try:
        found, response = client.exchange("GET", f"/v1/agent/why/{path}", query)
    except HttpStatusError:
        # Consul, agents in coexistence mode and agents with an incomplete catalog have no verdicts.
        # Agents of earlier releases read the path as a node name.
        return None
    if name.datacenter and found.get("Policy"):
        return None  # Release 1.6.0 ignores `?direct`.
    has_answer = any(one["Answered"] for one in found["Instances"])
    return Verdicts(
        service=found["Service"] if isinstance(name, QueryName) else name.service,
        instances=found["Instances"],
        policy=found.get("Policy", ""),
        step=found.get("Step", ""),
        fails_over=found.get("HasFailover", False) and not has_answer,
        is_filtered=bool(response.header(FILTERED_HEADER)),
    )
