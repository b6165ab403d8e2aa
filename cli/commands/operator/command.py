"""`svcmesh operator`: manages Raft peers and autopilot."""

from collections.abc import Callable
from typing import Final

from svcmesh.lib.golang.formats import parse_bool, parse_duration, parse_uint

from ...arguments import IGNORED
from ...client import CLIENT, READER, Client, Json, NotFoundError, failing
from ...errors import ApiError, CommandError, FlagError
from ...flag_type import Flag
from ...flags import flag
from ...groups import Lazy, LazyGroup
from ...interruptions import may_still_complete
from ...output import echo
from ...tables import FORMAT, show, table

AUTOPILOT: Final = "/v1/operator/autopilot/configuration"
NO_LEADER: Final = "No cluster leader"
ENTERPRISE: Final = "Stored for compatibility with Consul tools. It has no effect."

RECOVERY_WARNING: Final = """\
The recovery may still complete. Do not start the former servers before you have checked:
run `svcmesh operator raft list-peers -stale` on this server, after starting it if it has stopped.
If it lists only this server, the recovery is complete. If it lists others, the recovery may
still be running: repeat `svcmesh operator raft recover` to get a definite result."""


def _duration(text: str) -> str:
    """Return `text` unchanged. Raise ValueError if it is not a duration."""
    parse_duration(text)
    return text


def _setting(name: str, metavar: str, parse: Callable[[str], Json], help: str) -> Flag:
    def read(text: str) -> Json:
        try:
            return parse(text)
        except ValueError as error:
            value = (
                f'boolean value "{text}" for' if parse is parse_bool else f'value "{text}" for flag'
            )
            raise FlagError(f"invalid {value} -{name}: {error}") from None

    return Flag(name, metavar=metavar, parse=read, help=help)


SETTINGS: Final = {
    "CleanupDeadServers": _setting(
        "cleanup-dead-servers",
        "true|false",
        parse_bool,
        "Remove dead servers automatically, as long as fewer than half are dead.",
    ),
    "LastContactThreshold": _setting(
        "last-contact-threshold",
        "duration",
        _duration,
        "Time without contact from the leader after which a server is unhealthy.",
    ),
    "MaxTrailingLogs": _setting(
        "max-trailing-logs",
        "uint",
        parse_uint,
        "Number of log entries a server can lag behind the leader before it is unhealthy.",
    ),
    "MinQuorum": _setting(
        "min-quorum",
        "uint",
        parse_uint,
        "Do not remove dead servers if fewer than this many would remain. 0 means no minimum.",
    ),
    "ServerStabilizationTime": _setting(
        "server-stabilization-time",
        "duration",
        _duration,
        "How long a new server must be healthy before it is promoted to voter.",
    ),
    "RedundancyZoneTag": Flag("redundancy-zone-tag", help=ENTERPRISE),
    "DisableUpgradeMigration": _setting(
        "disable-upgrade-migration", "true|false", parse_bool, ENTERPRISE
    ),
    "UpgradeVersionTag": Flag("upgrade-version-tag", help=ENTERPRISE),
}
"""The flag for each autopilot setting, by API field name."""

operator: Final = LazyGroup(
    "operator",
    {
        "autopilot": Lazy(".operator.command", "autopilot", "Show and configure autopilot"),
        "raft": Lazy(".operator.command", "raft", "Manage Raft peers"),
        "usage": Lazy(".operator.usage", "usage", "Count services and their instances"),
    },
    purpose="Manage the servers of the Raft cluster.",
    unsupported={
        "area": "svcmesh has no network areas; join datacenters with `svcmesh join -wan`",
        "feature": "svcmesh has no feature gates",
        "utilization": "svcmesh needs no license reports; see `svcmesh operator usage instances`",
    },
)

raft: Final = LazyGroup("raft", purpose="Manage the peers of the Raft cluster.")

autopilot: Final = LazyGroup(
    "autopilot", purpose="Show and configure autopilot, which promotes and removes servers."
)


@raft.subcommand("List the Raft peers", arguments=IGNORED)
def list_peers(client: Client = READER, as_json: bool = FORMAT) -> None:
    """List the Raft peers, as reported by the leader or, with -stale, by any server."""
    try:
        found = client.get("/v1/operator/raft/configuration")
    except ApiError as error:
        text = f"Error getting peers: Failed to retrieve raft configuration: {error}"
        more = ". Use -stale to query any server" if NO_LEADER in str(error) else ""
        raise CommandError(text + (more or _leader_hint(client))) from None
    show(found["Servers"], _show_peers, as_json=as_json)


def _show_peers(servers: list[dict[str, Json]]) -> None:
    rows = [
        (
            server["Node"],
            server["ID"],
            server["Address"],
            "leader" if server["Leader"] else "follower",
            "true" if server["Voter"] else "false",
            server["ProtocolVersion"],
        )
        for server in servers
    ]
    echo(table(("Node", "ID", "Address", "State", "Voter", "RaftProtocol"), rows))


def _leader_hint(client: Client) -> str:
    """Return an error suffix with the leader's address, which needs no token, or "" if unknown."""
    try:
        leader = client.get("/v1/status/leader")
    except ApiError:
        return ""
    return f". The leader is {leader} (/v1/status/leader needs no token)" if leader else ""


@raft.subcommand("Remove a server from the Raft configuration")
def remove_peer(
    client: Client = READER,
    address: str | None = flag("RPC address and port of the server, as shown by list-peers."),
    id: str | None = flag("ID of the server, as shown by list-peers."),
) -> None:
    """Remove a permanently lost server from the Raft configuration.

    If `svcmesh members` still lists the server as failed, use force-leave instead. A server that is
    still alive is added again automatically.
    """
    if not address and not id:
        raise CommandError(
            "Error removing peer: an address or id is required for the peer to remove"
        )
    if address and id:
        raise CommandError("Error removing peer: cannot give both an address and id")
    name, value = ("id", id) if id else ("address", str(address))
    with failing("Error removing peer"):
        client.send("DELETE", "/v1/operator/raft/peer", [(name, value)])
    echo(f'Removed peer with {name} "{value}"')


@raft.subcommand("Transfer leadership to another server")
def transfer_leader(
    client: Client = READER,
    id: str | None = flag("ID of the new leader. Default: the most up-to-date server."),
) -> None:
    """Transfer Raft leadership to another server, without waiting for an election timeout."""
    failure = "Error transfering leadership: Failed to transfer leadership"
    query = [("id", id)] if id else []
    with failing(failure):
        response = client.send("PUT", "/v1/operator/raft/transfer-leader", query)
    if not response or not response.get("Success"):
        raise CommandError(failure)
    echo("Success")


@raft.subcommand("Recover from a permanent loss of quorum")
def recover(client: Client = CLIENT) -> None:
    """Recover the queried server as a single-server cluster after a permanent loss of quorum.

    The server keeps all its data. Other servers join it when they start with an empty raft
    directory. Writes that only the lost servers had are lost. Recovery is rejected if other servers
    appear to be alive or have newer data; the error says what was found and what to do.

    For this command and for diagnostics, a server without a leader accepts the ACL tokens on its
    disk, even after a restart, and even if they were never committed.
    """
    with failing("Error recovering the store"), may_still_complete(RECOVERY_WARNING):
        client.send("PUT", "/v1/operator/raft/recover")
    echo("Recovered as a single-server cluster. Start other servers with an empty raft directory.")


@autopilot.subcommand("Show the autopilot configuration", arguments=IGNORED)
def get_config(client: Client = READER) -> None:
    """Show the autopilot configuration."""
    settings = _settings(client)
    for name in SETTINGS:
        echo(f"{name} = {_go_text(name, settings[name])}")


@autopilot.subcommand("Update the autopilot configuration", flags=[*SETTINGS.values()])
def set_config(client: Client = READER, **flags: object) -> None:
    """Update the autopilot configuration. Omitted settings are unchanged."""
    given = {name: flags[str(option.name)] for name, option in SETTINGS.items()}
    settings = _settings(client) | {k: v for k, v in given.items() if v is not None}
    index = settings.pop("ModifyIndex")
    query = [("cas", str(index))]
    with failing("Error setting Autopilot configuration"):
        is_done = client.send("PUT", AUTOPILOT, query, settings)
    if not is_done:
        raise CommandError("Configuration could not be atomically updated, please try again")
    echo("Configuration updated!")


@autopilot.subcommand("Show the health of each server", arguments=IGNORED)
def state(client: Client = READER, as_json: bool = FORMAT) -> None:
    """Show the health of each server, as reported by the leader."""
    with failing("Error querying Autopilot state"):
        try:
            found = client.get("/v1/operator/autopilot/state")
        except NotFoundError:
            raise CommandError(
                "Error querying Autopilot state: Consul servers before 1.9 do not have this "
                "endpoint (404). Until `svcmesh migrate store` has run, Consul's servers handle "
                "the request: use `svcmesh migrate status` or `svcmesh operator raft list-peers`"
            ) from None
        show(found, _show_state, as_json=as_json)


def _settings(client: Client) -> dict[str, Json]:
    with failing("Error querying Autopilot configuration"):
        found = client.get(AUTOPILOT)
    return {name: found[name] for name in SETTINGS} | {"ModifyIndex": found["ModifyIndex"]}


def _go_text(name: str, value: Json) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return f'"{value}"' if name.endswith("Tag") else str(value)


def _show_state(found: dict[str, Json]) -> None:
    """Print the autopilot state in the format of Consul 1.9 and later."""
    echo(f"Healthy:                      {_go_text('', found['Healthy'])}")
    echo(f"Failure Tolerance:            {found['FailureTolerance']}")
    echo(f"Optimistic Failure Tolerance: {found['OptimisticFailureTolerance']}")
    echo(f"Leader:                       {found['Leader']}")
    for problem in found.get("Problems", ()):
        echo(f"Problem:                      {problem}")
    echo("Voters:")
    for voter in found["Voters"]:
        echo(f"   {voter}")
    echo("Servers:")
    for server_id, server in found["Servers"].items():
        echo(f"   {server_id}")
        for label, name in (
            ("Name", "Name"), ("Address", "Address"), ("Version", "Version"),
            ("Status", "Status"), ("Node Type", "NodeType"), ("Node Status", "NodeStatus"),
            ("Healthy", "Healthy"), ("Last Contact", "LastContact"), ("Last Term", "LastTerm"),
            ("Last Index", "LastIndex"),
        ):  # fmt: skip
            echo(f"      {label + ':':<16} {_go_text('', server[name])}")
