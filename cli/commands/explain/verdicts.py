"""Fetches the agent's verdicts on a DNS name: whether DNS returns each instance, or why not.

`why` and `resolve` both show these verdicts.
"""

from dataclasses import dataclass
from typing import Final

from dnsserver.names import CONNECT, QueryName, ServiceName
from svcmesh.lib.golang.urls import path_segment

from ...client import Client, Json, NotFoundError
from ...dns_names import is_remote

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
    """Whether a prepared query has a failover, and no local instance to return."""
    remote: Json
    """The outcome of a prepared query in other datacenters, if the agent reports one."""
    is_filtered: bool
    """Whether ACLs hide instances from the caller."""


def fetch_verdicts(
    client: Client, name: ServiceName | QueryName, address_type: str = ""
) -> Verdicts | None:
    """Return the verdicts for responses of type A or AAAA, or by default for those of any type.

    Return None if the agent has none: for a service in another datacenter, the service mesh, or a
    query that is unknown or that the token cannot read.

    Raises:
        ApiError: The agent refused the request, or its catalog is incomplete.
    """
    query = [("type", address_type)] if address_type else []
    is_elsewhere = is_remote(client, name)
    if isinstance(name, QueryName):
        path = f"query/{path_segment(name.query)}"
        query += [("stored-in", name.datacenter or "")] if is_elsewhere else []
    elif is_elsewhere or name.service.startswith(CONNECT):
        return None
    else:
        path = f"dns/{path_segment(name.service)}"
        query += [("tag", name.tag)] if name.tag else []
        query += [("direct", "")] if name.datacenter else []
    try:
        found, response = client.exchange("GET", f"/v1/agent/why/{path}", query)
    except NotFoundError:
        return None  # Consul and agents in coexistence mode have no verdicts either.
    if is_elsewhere and "Remote" not in found:
        return None  # Release 1.7.0 ignores `?stored-in`.
    has_answer = any(one["Answered"] and not one["Datacenter"] for one in found["Instances"])
    return Verdicts(
        service=found["Service"] if isinstance(name, QueryName) else name.service,
        instances=found["Instances"],
        policy=found.get("Policy", ""),
        step=found.get("Step", ""),
        fails_over=found.get("HasFailover", False) and not has_answer,
        remote=found.get("Remote"),
        is_filtered=bool(response.header(FILTERED_HEADER)),
    )
