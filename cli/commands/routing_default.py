"""Tells the user of `svcmesh routing set '*'` which services the default policy affects."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

from svcmesh.catalog.records import DEFAULT_POLICY, ROUTING_LABEL, RoutingRecord
from svcmesh.catalog.view.routing import can_inherit, remote_targets
from svcmesh.cluster.common.tags import is_older
from svcmesh.errors import SvcmeshError
from svcmesh.lib.phrases import join_truncated
from svcmesh.routing.definition import parse_policy
from svcmesh.routing.names import split_name

from ..client import Client, Json
from ..dns_names import known_datacenters
from ..errors import ApiError, CommandError
from ..member_status import status_of
from ..tables import table
from .routing_failover import datacenter_of, is_local

FIRST_RELEASE: Final = "2.2"
"""The first release whose agents follow the targets of the default policy."""
AGENTS_SHOWN: Final = 5


def refuse_new_move(client: Client, body: Json) -> None:
    """Raise `CommandError` with a preview if the default in `body` has a new remote target."""
    try:
        places = _destinations(parse_policy(DEFAULT_POLICY, body))
    except SvcmeshError:
        return  # The agent reports the error.
    if not places:
        return
    policies, here = _stored_policies(client), datacenter_of(client)
    places = [place for place in places if place != here]
    present = _destinations(policies[DEFAULT_POLICY]) if DEFAULT_POLICY in policies else []
    if {*places} <= {*present}:
        return
    # Ask each datacenter itself, because the servers' summaries lag behind a new registration.
    local = client.get("/v1/catalog/services")
    client.warn_of_acls("service:read", is_empty=not local)
    remote = {place: _services_in(client, place) for place in places}
    rows = [(name, _effect(name.lower(), policies, remote)) for name in sorted(local)]
    lines = [
        *table(("Service", "Effect"), rows).splitlines(),
        "",
        *(f"Warning: {text}" for text in old_agents_warning(client)),
        "Nothing was written. This moves healthy services at once, including databases and caches.",
        "To keep one local, run `svcmesh routing set NAME`. Then add -force.",
    ]
    raise CommandError("\n".join(lines))


def old_agents_warning(client: Client) -> Iterator[str]:
    """Yield a warning if some agents do not follow a move, or if that cannot be checked."""
    names = None
    # An agent lists only the members of its own datacenter.
    if datacenter_of(client) == known_datacenters(client)[0]:
        with suppress(ApiError):
            names = sorted(filter(None, map(_name_if_old, client.get("/v1/agent/members"))))
        if names == [] and not client.filtering.explain("node:read"):
            return
    which = join_truncated(names, AGENTS_SHOWN) if names else "could not check for any"
    yield f"agents older than {FIRST_RELEASE} keep their local instances until those stop: {which}"


def describe_reach(client: Client, default: Json) -> Iterator[str]:
    """Yield lines that list the services for which the default lets other datacenters answer."""
    here = datacenter_of(client)
    failovers = {split_name(name).datacenter for name in default["Failover"]}
    own = _stored_policies(client)
    rows, exceptions = [], []
    for one in client.get("/v1/catalog/services", [("global", "1")]):
        name = one["Service"].lower()
        others = {place["Datacenter"].lower() for place in one["Datacenters"]} - {here}
        answering = others if default["NearestN"] else others & failovers
        if answering and can_inherit(name) and name not in own:
            rows.append((one["Service"], ", ".join(sorted(answering))))
        elif answering and not ROUTING_LABEL.fullmatch(name):
            exceptions.append(one["Service"])
    client.warn_of_acls("service:read", is_empty=not rows)
    yield ""
    if rows:
        yield "Other datacenters can now answer for these services:"
        yield from table(("Service", "Datacenters"), rows).splitlines()
    elif client.filtering.explain("service:read"):
        yield "Your token may not see the services that this policy applies to."
    else:
        yield "No other datacenter has reported a service that this policy applies to."
    if exceptions:
        yield (
            "These services do not fail over, because no policy applies to a name with a dot or "
            f"another special character: {', '.join(exceptions)}"
        )
    if local := [name for name in own if can_inherit(name) and is_local(own[name], here)]:
        yield f"Their own policies keep these services local: {', '.join(local)}"
    yield ""
    yield "The policy also applies to services that are registered later. To keep a database or a"
    yield "clustered program local, run `svcmesh routing set NAME`."


def _stored_policies(client: Client) -> dict[str, RoutingRecord]:
    return {one["Name"]: parse_policy(one["Name"], one) for one in client.get("/v1/routing")}


def _destinations(default: RoutingRecord) -> list[str]:
    return [split_name(name).datacenter for name in remote_targets(default)]


def _services_in(client: Client, datacenter: str) -> set[str]:
    """Return the lowercase services of a datacenter. Raise `CommandError` if that fails."""
    try:
        names = client.get("/v1/catalog/services", [("dc", datacenter)])
    except ApiError as error:
        raise CommandError(
            f"Error listing the services of {datacenter}: {error}\n"
            "Nothing was written. To write the policy without a preview, add -force."
        ) from None
    client.warn_of_acls("service:read", is_empty=not names)
    return {name.lower() for name in names}


def _effect(
    service: str, policies: Mapping[str, RoutingRecord], remote: Mapping[str, set[str]]
) -> str:
    if not can_inherit(service):
        return "stays: the default does not apply to this name"
    if service in policies:
        return "keeps its own policy"
    if places := [place for place, services in remote.items() if service in services]:
        return f"MOVES to {', '.join(places)}"
    return f"stays until it is registered in {' or '.join(remote)}"


def _name_if_old(member: Json) -> str:
    version = member.get("Tags", {}).get("svcmesh", "")
    is_old = status_of(member) == "alive" and is_older(version, than=f"{FIRST_RELEASE}.0")
    return member["Name"] if is_old else ""
