"""`svcmesh operator`: the group of servers and how it is looked after."""

from collections.abc import Callable
from typing import Final

from cli.client import CLIENT, READER, Client, Json, NotFoundError, failing
from cli.errors import ApiError, CommandError, FlagError
from cli.flags import Flag, flag
from cli.groups import Lazy, LazyGroup
from cli.output import say
from cli.tables import FORMAT, show, table
from svcmesh.lib.golang.formats import parse_bool, parse_duration, parse_uint

AUTOPILOT: Final = "/v1/operator/autopilot/configuration"
NO_LEADER: Final = "No cluster leader"
ENTERPRISE: Final = "Kept and shown for tools that set it, as in Consul; it has no effect."


def _duration(text: str) -> str:
    """As it is, if it is one."""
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
        "Take dead servers out of the group, as long as fewer than half are dead.",
    ),
    "LastContactThreshold": _setting(
        "last-contact-threshold",
        "duration",
        _duration,
        "Without a word from the leader for so long, a server counts as unhealthy.",
    ),
    "MaxTrailingLogs": _setting(
        "max-trailing-logs",
        "uint",
        parse_uint,
        "As many entries behind the leader, a server counts as unhealthy.",
    ),
    "MinQuorum": _setting(
        "min-quorum",
        "uint",
        parse_uint,
        "Take no dead server out below so many. 0: as few as it be.",
    ),
    "ServerStabilizationTime": _setting(
        "server-stabilization-time",
        "duration",
        _duration,
        "A new server votes after it was healthy for so long.",
    ),
    "RedundancyZoneTag": Flag("redundancy-zone-tag", help=ENTERPRISE),
    "DisableUpgradeMigration": _setting(
        "disable-upgrade-migration", "true|false", parse_bool, ENTERPRISE
    ),
    "UpgradeVersionTag": Flag("upgrade-version-tag", help=ENTERPRISE),
}
"""Those of autopilot, with the flags that change them."""

operator: Final = LazyGroup(
    "operator",
    {
        "autopilot": Lazy(
            "cli.operator", "autopilot", "Show and change how the servers are looked after"
        ),
        "raft": Lazy("cli.operator", "raft", "Show and change the group of servers"),
    },
    purpose="Look after the servers that carry the consistent store.",
)

raft: Final = LazyGroup(
    "raft", purpose="Show and change the group of servers that carry the consistent store."
)

autopilot: Final = LazyGroup(
    "autopilot", purpose="Show and change how the group of servers is looked after."
)


@raft.subcommand("List the servers of the group")
def list_peers(args: tuple[str, ...], client: Client = READER) -> None:
    """List the servers of the group, as the leader has them, or with -stale any server."""
    try:
        found = client.get("/v1/operator/raft/configuration")
    except ApiError as error:
        text = f"Error getting peers: Failed to retrieve raft configuration: {error}"
        more = ". With -stale any server answers" if NO_LEADER in str(error) else ""
        raise CommandError(text + (more or _open_leader(client))) from None
    rows = [
        (
            server["Node"],
            server["ID"],
            server["Address"],
            "leader" if server["Leader"] else "follower",
            "true" if server["Voter"] else "false",
            server["ProtocolVersion"],
        )
        for server in found["Servers"]
    ]
    say(table(("Node", "ID", "Address", "State", "Voter", "RaftProtocol"), rows))


def _open_leader(client: Client) -> str:
    """What to add for somebody who is refused: this is told to everybody."""
    try:
        leader = client.get("/v1/status/leader")
    except ApiError:
        return ""
    return f". The leader is {leader}, as /v1/status/leader says without a token" if leader else ""


@raft.subcommand("Take a server out of the group")
def remove_peer(
    args: tuple[str, ...],
    client: Client = READER,
    address: str | None = flag("Address and port of the server's calls, as list-peers shows it."),
    id: str | None = flag("Id of the server, as list-peers shows it."),
) -> None:
    """Take a server out of the group that is gone for good.

    One that members still lists as failed is better let go with force-leave. One that is alive is
    taken in again.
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
    say(f'Removed peer with {name} "{value}"')


@raft.subcommand("Hand leadership to another server")
def transfer_leader(
    args: tuple[str, ...],
    client: Client = READER,
    id: str | None = flag("Id of the server that is to lead. Default: the one that is furthest."),
) -> None:
    """Hand leadership to another server, without a time in which nobody leads."""
    failure = "Error transfering leadership: Failed to transfer leadership"
    query = [("id", id)] if id else []
    with failing(failure):
        answer = client.send("PUT", "/v1/operator/raft/transfer-leader", query)
    if not answer or not answer.get("Success"):
        raise CommandError(failure)
    say("Success")


@raft.subcommand("Go on with one server after a majority was lost for good")
def recover(args: tuple[str, ...], client: Client = CLIENT) -> None:
    """Go on with the server that is asked, after a majority was lost for good.

    It keeps everything that it has, and leads a group of its own: other servers are taken in when
    they start with an empty folder raft. What only the lost servers had is lost. Refused while
    other servers show signs of life, or have more: the answer says what was seen, and what to do.
    """
    with failing("Error recovering the store"):
        client.send("PUT", "/v1/operator/raft/recover")
    say("This server goes on alone. Start others with an empty folder raft, and they join it.")


@autopilot.subcommand("Show the settings")
def get_config(args: tuple[str, ...], client: Client = READER) -> None:
    """Show the settings of autopilot."""
    settings = _settings(client)
    for name in SETTINGS:
        say(f"{name} = {_go_text(name, settings[name])}")


@autopilot.subcommand("Change the settings", flags=[*SETTINGS.values()])
def set_config(args: tuple[str, ...], client: Client = READER, **flags: object) -> None:
    """Change settings of autopilot; what is not given stays as it is."""
    given = {name: flags[str(one.name)] for name, one in SETTINGS.items()}
    settings = _settings(client) | {k: v for k, v in given.items() if v is not None}
    index = settings.pop("ModifyIndex")
    query = [("cas", str(index))]
    with failing("Error setting Autopilot configuration"):
        is_done = client.send("PUT", AUTOPILOT, query, settings)
    if not is_done:
        raise CommandError("Configuration could not be atomically updated, please try again")
    say("Configuration updated!")


@autopilot.subcommand("Show how each server does")
def state(args: tuple[str, ...], client: Client = READER, as_json: bool = FORMAT) -> None:
    """Show how each server does, as the leader sees it."""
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
    """Print the state of autopilot, as later versions of Consul do."""
    say(f"Healthy:                      {_go_text('', found['Healthy'])}")
    say(f"Failure Tolerance:            {found['FailureTolerance']}")
    say(f"Optimistic Failure Tolerance: {found['OptimisticFailureTolerance']}")
    say(f"Leader:                       {found['Leader']}")
    for problem in found.get("Problems", ()):
        say(f"Problem:                      {problem}")
    say("Voters:")
    for voter in found["Voters"]:
        say(f"   {voter}")
    say("Servers:")
    for server_id, server in found["Servers"].items():
        say(f"   {server_id}")
        for label, name in (
            ("Name", "Name"), ("Address", "Address"), ("Version", "Version"),
            ("Status", "Status"), ("Node Type", "NodeType"), ("Node Status", "NodeStatus"),
            ("Healthy", "Healthy"), ("Last Contact", "LastContact"), ("Last Term", "LastTerm"),
            ("Last Index", "LastIndex"),
        ):  # fmt: skip
            say(f"      {label + ':':<16} {_go_text('', server[name])}")
