"""`svcmesh session`: manages the sessions that locks and ephemeral keys are bound to.

Consul has no such command. The flags are named after the fields of its session API.
"""

from typing import Final

from svcmesh.lib.golang.formats import duration_string
from svcmesh.lib.golang.urls import path_segment

from ..client import READER, Client, Json, failing
from ..errors import CommandError
from ..flags import flag, only_argument
from ..groups import LazyGroup
from ..output import echo, echo_lines
from ..tables import FORMAT, print_table, show

NONE: Final = "-"

session: Final = LazyGroup(
    "session", purpose="Manage sessions, which hold locks and ephemeral keys."
)


@session.subcommand("Create a session")
def create(
    client: Client = READER,
    behavior: str | None = flag(
        "What happens to locked keys when the session is invalidated: release or delete."
    ),
    check: tuple[str, ...] = flag(
        "Node check that invalidates the session when critical. Can be repeated. Default: "
        "serfHealth, or none with -ttl.",
        "id",
    ),
    lock_delay: str | None = flag(
        "How long the session's locks cannot be acquired after invalidation. Default: 15s.",
        "duration",
    ),
    name: str | None = flag("Human-readable name of the session."),
    node: str | None = flag("Node that the session belongs to. Default: the agent's own."),
    ttl: str | None = flag(
        "Invalidate the session if it is not renewed within this time. Invalidation can take up "
        "to twice as long. Default: no TTL.",
        "duration",
    ),
) -> None:
    """Create a session and print its ID."""
    body: dict[str, object] = {
        field: value
        for field, value in (
            ("Name", name), ("Node", node), ("TTL", ttl), ("Behavior", behavior),
            ("LockDelay", lock_delay),
        )
        if value is not None
    }  # fmt: skip
    if check or ttl:
        body["NodeChecks"] = list(check)
    created = _send("create", client, "creating", body)
    echo(created["ID"])


@session.subcommand("Destroy a session and release its locks", arguments="ID")
def destroy(args: tuple[str, ...], client: Client = READER) -> None:
    """Destroy a session, releasing or deleting its keys. A missing session is not an error."""
    session_id = only_argument(args, "ID")
    is_missing = client.is_missing(f"/v1/session/info/{path_segment(session_id)}")
    _send(f"destroy/{path_segment(session_id)}", client, "destroying")
    echo(f"Success! Destroyed session: {session_id}")
    if is_missing:
        echo(f"Nothing was destroyed: no session has the ID {session_id}", err=True)


@session.subcommand("Renew a session's TTL", arguments="ID")
def renew(args: tuple[str, ...], client: Client = READER) -> None:
    """Renew a session, resetting its TTL."""
    session_id = only_argument(args, "ID")
    _send(f"renew/{path_segment(session_id)}", client, "renewing")
    echo(f"Success! Renewed session: {session_id}")


@session.subcommand("Show a session", arguments="ID")
def info(args: tuple[str, ...], client: Client = READER, as_json: bool = FORMAT) -> None:
    """Show a session."""
    session_id = only_argument(args, "ID")
    found = _get(f"info/{path_segment(session_id)}", client)
    if not found:
        raise CommandError(f"Error! No session exists with ID: {session_id}")
    show(found[0], _print, as_json=as_json)


@session.subcommand("List sessions")
def list_(
    client: Client = READER,
    as_json: bool = FORMAT,
    node: str | None = flag("List only the sessions of this node."),
) -> None:
    """List sessions."""
    found = _get(f"node/{path_segment(node)}" if node else "list", client)
    show(found, _print_all, as_json=as_json)


def _print(entry: dict[str, Json]) -> None:
    for label, value in (
        ("ID", entry["ID"]),
        ("Name", entry["Name"] or NONE),
        ("Node", entry["Node"]),
        ("TTL", entry["TTL"] or NONE),
        ("Behavior", entry["Behavior"]),
        ("LockDelay", duration_string(entry["LockDelay"] / 1e9)),
        ("Checks", ", ".join(_checks(entry)) or NONE),
        ("CreateIndex", str(entry["CreateIndex"])),
        ("ModifyIndex", str(entry["ModifyIndex"])),
    ):
        echo_lines(f"{label:<13}{value}")


def _print_all(found: list[dict[str, Json]]) -> None:
    rows = [
        (
            entry["ID"],
            entry["Name"] or NONE,
            entry["Node"],
            entry["TTL"] or NONE,
            entry["Behavior"],
            ",".join(_checks(entry)) or NONE,
        )
        for entry in found
    ]
    print_table(("ID", "Name", "Node", "TTL", "Behavior", "Checks"), rows)


def _checks(found: dict[str, Json]) -> list[str]:
    return [*(found["NodeChecks"] or ()), *(check["ID"] for check in found["ServiceChecks"] or ())]


def _get(path: str, client: Client) -> Json:
    with failing("Error querying Consul agent"):
        found = client.get(f"/v1/session/{path}")
    client.warn_of_acls("session:read", is_empty=not found)
    return found


def _send(path: str, client: Client, action: str, body: dict[str, object] | str = "") -> Json:
    with failing(f"Error {action} session"):
        return client.send("PUT", f"/v1/session/{path}", body=body)
