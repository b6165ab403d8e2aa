"""`svcmesh doctor`: lists cluster problems and tests connectivity to every member."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from svcmesh.lib.phrases import format_count, join_truncated
from svcmesh.services.checks.output_summary import normalize_cause

from ..client import CLIENT, Client, Json
from ..errors import ApiError, CommandError
from ..flags import command
from ..tables import FORMAT, print_table, show
from ..terminal import Line, print_lines
from ..times import since
from .preceding import authors_of
from .problems import problem_lines

UNHEALTHY_STATUS: Final = 2
"""Exit code if problems were found. Exit code 1 means that the agent could not be queried."""
TIMEOUT_S: Final = 120.0
"""An agent needs about ten seconds if thousands of members have failed."""
SAME_ROWS_MAX: Final = 5
"""More members with the same problem share one row of the table."""
REPEATED_CHARACTERS_MAX: Final = 100
LOOP_LAG_MS_USUAL: Final = 250
CLOCK_DRIFT_MS_USUAL: Final = 500
_HEADER: Final = ("Node", "Address", "UDP", "TCP", "Datagram", "Encryption", "Problem")
NO_SERVERS: Final = (
    "This agent knows of no server. Service discovery works without servers, but keys, sessions "
    "and locks do not: start an agent with -server -bootstrap-expect=N, or join one."
)


@command()
def doctor(client: Client = CLIENT, as_json: bool = FORMAT) -> int:
    """List problems, most severe first, and test connectivity to every other agent.

    The report covers services, nodes and servers, and the queried agent and its host. If no agent
    responds, it lists the processes that use the agent's default ports. Measurements of agents
    are printed only if they are unusual; -format=json includes all of them. The tests end after
    10 seconds and cover only the latest 16 failed agents; the last line counts the others.

    The exit code is 2 if the cluster or this agent has a problem, and otherwise 0, even if health
    checks of services or nodes fail. It is 1 if the agent could not be queried.
    """
    try:
        report: dict[str, Json] = client.read("/v1/agent/doctor", timeout_s=TIMEOUT_S).value
    except ApiError as error:
        # An HTTP error means that an agent is running, so a port conflict is not the cause.
        port_users = _port_users() if isinstance(error.__cause__, OSError) else ()
        raise CommandError(
            "\n".join([f"Error diagnosing the cluster: {error}", *port_users])
        ) from None
    show(report, partial(_print, client), as_json=as_json)
    return 0 if report["Healthy"] else UNHEALTHY_STATUS


def _port_users() -> list[str]:
    """Describe the agent's default ports that are in use, which may be why no agent is running."""
    # Lazy import: only needed if no agent responds.
    from svcmesh.config import load_config
    from svcmesh.diagnostics.ports import port_uses, taken_ports

    uses = port_uses(load_config({"dev": True}, ()))
    on_any_address = {port: use._replace(hosts=["::"]) for port, use in uses.items()}
    return [f"On this host {use}" for use in taken_ports(on_any_address).values()]


def _print(client: Client, report: dict[str, Json]) -> None:
    members = report["Members"]
    first: dict[str, Json] = next(iter(report["Details"]), {})
    if (summary := report.get("Summary")) and not _only_repeats(summary, first.get("Text", "")):
        if first.get("Subject") == "zone" and first["Since"]:
            # Only the client knows its time zone.
            summary += f", {since(first['Since'])}"
        print_lines([*map(Line, f"{summary}.".splitlines()), Line()])
    if details := report["Details"]:
        lines = problem_lines(details, authors_of(client, details))
        print_lines([*lines, Line()])
    if _is_unusual(report):
        print_lines([Line(_own_health(report), f"{report['Node']}: "), Line()])
    if unhealthy := [member for member in _tested(members) if member["Problems"]]:
        print_table(_HEADER, [*_rows(unhealthy)])
        print_lines([Line()])
    for note in report.get("Notes", ()):
        print_lines([Line(note), Line()])
    # An agent that cannot join does not know whether its cluster has servers.
    if not (report["HasServers"] or report.get("JoinFails")):
        print_lines([Line(NO_SERVERS), Line()])
    print_lines([Line(_summary(report["ProblemCount"], members, report["HiddenMembers"]))])


def _only_repeats(summary: str, first_problem: str) -> bool:
    """Return whether the summary adds nothing to a long problem that would directly follow it."""
    is_long = len(first_problem) > REPEATED_CHARACTERS_MAX
    return is_long and summary.lower().endswith(first_problem.lower())


def _is_unusual(report: dict[str, Json]) -> bool:
    """Return whether the queried agent's own measurements may explain a problem."""
    return (
        report["LoopLagMs"] > LOOP_LAG_MS_USUAL
        or abs(report["ClockDriftMs"]) > CLOCK_DRIFT_MS_USUAL
        or report["HealthScore"] > 0
        or any(
            member["Encryption"] not in (report["Encryption"], "unknown")
            for member in report["Members"]
        )
    )


def _own_health(report: dict[str, Json]) -> str:
    return (
        f"loop lag {report['LoopLagMs']:.0f} ms at most in the last minute, "
        f"clock {report['ClockDriftMs']:+.0f} ms from the peers' median, "
        f"health score {report['HealthScore']} (0 is best), "
        f"gossip {_describe_encryption(report['Encryption'])}"
    )


def _tested(members: list[dict[str, Json]]) -> list[dict[str, Json]]:
    return [member for member in members if member["Tested"]]


def _summary(count: int, members: list[dict[str, Json]], hidden: int) -> str:
    tested = _tested(members)
    unreachable = sum(bool(member["Problems"]) for member in tested)
    others = format_count(len(tested), "other agent")
    parts = (
        [format_count(count, "problem")] if count else [] if unreachable else ["No problems found"]
    )
    if unreachable:
        parts.append(f"{unreachable} of {others} had connectivity problems")
    elif tested:
        parts.append(f"{others} responded")
    if untested := len(members) - len(tested):
        failed = sum(member["Failed"] for member in members if not member["Tested"])
        note = f" ({failed} failed)" if failed else ""
        parts.append(f"{format_count(untested, 'agent')} not tested{note}")
    if hidden:
        parts.append(f"{format_count(hidden, 'agent')} hidden by ACLs")
    elif not members:
        parts.append("there are no other agents")
    return ", ".join(parts)


def _rows(members: list[dict[str, Json]]) -> Iterator[tuple[str, ...]]:
    """Yield a row for each member, but only one for many members with the same problem."""
    groups: dict[str, list[dict[str, Json]]] = {}
    for member in members:
        groups.setdefault(normalize_cause("; ".join(member["Problems"])), []).append(member)
    for group in groups.values():
        if len(group) <= SAME_ROWS_MAX:
            yield from map(_row, group)
        else:
            yield join_truncated([member["Node"] for member in group], 1), *_row(group[0])[1:]


def _row(member: dict[str, Json]) -> tuple[str, ...]:
    return (
        member["Node"],
        member["Address"],
        _duration(member["UdpRttMs"]),
        _duration(member["TcpRttMs"]),
        str(member["DatagramBytes"] or "-"),
        member["Encryption"],
        "; ".join(member["Problems"]) or "-",
    )


def _duration(rtt_ms: float | None) -> str:
    return "-" if rtt_ms is None else f"{rtt_ms:.1f} ms"


def _describe_encryption(encryption: str) -> str:
    return (
        "sent as plain text" if encryption == "plain text" else f"encrypted with key {encryption}"
    )
