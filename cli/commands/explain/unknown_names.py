"""Finds out why `why` or `resolve` found nothing for a name: a refusal, or a mistaken form."""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress

from dnsserver.names import NodeName, QueryName, ServiceName
from svcmesh.lib.golang.urls import path_segment

from ...client import Client, ForbiddenError, HttpStatusError, NotFoundError
from ...dns_names import TIMEOUT_S, known_datacenters, parse_short_name
from ...errors import ApiError, CommandError
from .other_datacenters import fetch_own_verdicts, not_asked_notes, remote_instance_notes


def reject_datacenter_flag(args: Sequence[str]) -> None:
    """Raise `CommandError` with the name to use if `-datacenter` follows the name in `args`."""
    for position, word in enumerate(args[1:], 1):
        flag, _, value = word.partition("=")
        if flag in ("-datacenter", "--datacenter"):
            datacenter = value or next(iter(args[position + 1 :]), "DATACENTER")
            service = "SERVICE" if "." in args[0] else args[0]
            raise CommandError(
                "This command has no -datacenter flag. Put the datacenter in the name, as in "
                f"{service}.service.{datacenter}"
            )


def refusal(client: Client, resource: str, name: str) -> str:
    """Return a note if the agent says that the caller's token cannot read `name`, or else ""."""
    body = json.dumps([{"Resource": resource, "Segment": name, "Access": "read"}])
    with suppress(HttpStatusError):  # ACLs may be disabled.
        if not client.send("POST", "/v1/internal/acl/authorize", body=body)[0]["Allow"]:
            return f'Permission denied: your ACL token lacks {resource}:read on "{name}".'
    return ""


def describe_unexplained_query(client: Client, name: QueryName) -> tuple[bool, str]:
    """Read a prepared query that has no verdicts. Return whether that worked, and a note."""
    if denied := refusal(client, "query", name.query):
        return False, denied
    path, shape = f"/v1/query/{path_segment(name.query)}/explain", {"Query": {"Service": dict}}
    query = [("dc", name.datacenter)] if name.datacenter else []
    try:
        found = client.read(path, query, shape, timeout_s=TIMEOUT_S).value
    except NotFoundError:
        return False, f"No prepared query is named {name.query}."
    except ForbiddenError:
        return False, "Permission denied: your ACL token cannot read the prepared query."
    except ApiError as error:
        return False, f"Cannot read the prepared query: {error}"
    service = found["Query"]["Service"]["Service"]
    return True, f"The prepared query selects instances of service {service}."


def unknown_service_notes(client: Client, name: str) -> Iterator[str]:
    """Yield what else is known about a name that the agent does not list as a service."""
    datacenters, parsed = known_datacenters(client), parse_short_name(name)
    if isinstance(parsed, ServiceName | QueryName | NodeName) and parsed.datacenter:
        yield f"The datacenters that this agent can list are: {', '.join(datacenters)}."
        return
    node, _, last = name.rpartition(".")
    if last.lower() not in datacenters:
        # A name with a dot is either TAG.SERVICE, or a service's whole name.
        if not node or refusal(client, "service", name):
            yield from filter(None, [refusal(client, "service", last)])
    elif node:
        yield f"{last} is a datacenter: run `svcmesh why {node}` on an agent there."
    else:
        yield f"{last} is a datacenter. `svcmesh doctor` reports if it does not answer."
    yield from remote_instance_notes(client, name)
    yield from () if node else not_asked_notes(fetch_own_verdicts(client, name))
    with suppress(ApiError):
        queries = client.read("/v1/query", shape=[{"Name": str}], timeout_s=TIMEOUT_S).value
        if any(one["Name"].lower() == name.lower() for one in queries):
            yield f"{name} is a prepared query: run `svcmesh why {name}.query`."
