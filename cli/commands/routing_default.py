"""Tells the user of `svcmesh routing set '*'` which services the default policy affects."""

from collections.abc import Iterator

from svcmesh.catalog.view.routing import can_inherit
from svcmesh.routing.definition import parse_policy
from svcmesh.routing.names import split_name

from ..client import Client, Json
from ..tables import table
from .routing_failover import datacenter_of, is_local


def describe_reach(client: Client, default: Json) -> Iterator[str]:
    """Yield lines that list the services for which the default lets other datacenters answer."""
    here = datacenter_of(client)
    failovers = {split_name(name).datacenter for name in default["Failover"]}
    own = {one["Name"]: parse_policy(one["Name"], one) for one in client.get("/v1/routing")}
    rows = []
    for one in client.get("/v1/catalog/services", [("global", "1")]):
        name = one["Service"].lower()
        others = {place["Datacenter"].lower() for place in one["Datacenters"]} - {here}
        answering = others if default["NearestN"] else others & failovers
        if answering and can_inherit(name) and name not in own:
            rows.append((one["Service"], ", ".join(sorted(answering))))
    client.warn_of_acls("service:read", is_empty=not rows)
    yield ""
    if rows:
        yield "Other datacenters can now answer for these services:"
        yield from table(("Service", "Datacenters"), rows).splitlines()
    elif client.filtering.explain("service:read"):
        yield "Your token may not see the services that this policy applies to."
    else:
        yield "No other datacenter has reported a service that this policy applies to."
    if local := [name for name in own if can_inherit(name) and is_local(own[name], here)]:
        yield ""
        yield f"Their own policies keep these services local: {', '.join(local)}"
    yield ""
    yield "The policy also applies to services that are registered later. To keep a database or a"
    yield "clustered program local, run `svcmesh routing set NAME`."
