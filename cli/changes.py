"""`svcmesh changes`: shows the net difference over a period, followed by each change."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from cli.client import READER, Client, Json, failing
from cli.flags import command, flag
from cli.output import say
from cli.tables import FORMAT, print_json
from cli.times import read_instant

NAMED_MAX: Final = 5
KEYS_NAMED_MAX: Final = 2
_LABEL: Final = 12
_UNITS: Final = ((86_400, "d"), (3600, "h"), (60, "min"))


@command()
def changes(
    client: Client = READER,
    since: str = flag("Start of the period: 30m, 24h, 7d or a timestamp.", "time", default="24h"),
    until: str | None = flag("End of the period. Default: now.", "time"),
    about: str | None = flag(
        "Comma-separated subjects to list: health, versions, registrations, nodes, keys, agent.",
        "subjects",
    ),
    limit: str = flag("Maximum number of changes to list, up to 2000.", "number", default="200"),
    as_json: bool = FORMAT,
) -> int:
    """Show recent changes to versions, services, nodes, keys and health.

    A summary is followed by the individual changes that the queried agent observed, latest first.
    The agent retains 7 days of history and reports its own downtime.
    """
    parameters = {"since": since, "until": until, "about": about, "limit": limit}
    with failing("Error retrieving changes"):
        response: Json = client.get(
            "/v1/agent/history", [(name, text) for name, text in parameters.items() if text]
        )
    if as_json:
        print_json(response)
        return 0
    say("\n".join(report_lines(response)))
    if response["Missing"]:
        say(f"No history available for {response['Missing']}", err=True)
    return 0


def report_lines(answer: dict[str, Json]) -> Iterator[str]:
    """Yield the output lines: a summary of the net difference, then the changes by day."""
    known = read_instant(answer["KnownSince"])
    if known > read_instant(answer["Since"]):
        yield f"This agent's history starts at {known:%Y-%m-%d %H:%M:%S}."
        yield ""
    difference = list(_difference(answer["Difference"]))
    for label, text in difference:
        yield f"{label:<{_LABEL}}{text}"
    if not difference:
        yield "No differences."
    day = ""
    for change in answer["Changes"]:
        at = read_instant(change["At"])
        if f"{at:%Y-%m-%d}" != day:
            day = f"{at:%Y-%m-%d}"
            yield from ("", day)
        yield f"  {at:%H:%M:%S}  {told(change)}"
    more = answer["ChangeCount"] - len(answer["Changes"])
    if more:
        yield f"  and {more} more"


def _difference(found: dict[str, Json]) -> Iterator[tuple[str, str]]:
    services = found["Services"]
    existing = [service for service in services if service["Then"] and service["Now"]]
    new = [service for service in services if not service["Then"]]
    removed = [service for service in services if not service["Now"]]
    rows: tuple[tuple[str, Iterable[str]], ...] = (
        (
            "Versions",
            (
                _version_change(service)
                for service in existing
                if service["Then"].keys() != service["Now"].keys()
            ),
        ),
        (
            "Instances",
            (
                _instance_count_change(service)
                for service in existing
                if _count(service["Then"]) != _count(service["Now"])
            ),
        ),
        (
            "New",
            [
                *(_new_service(service) for service in new),
                *(f"node {name}" for name in found["NewNodes"]),
            ],
        ),
        (
            "Gone",
            [*(o["Service"] for o in removed), *(f"node {name}" for name in found["GoneNodes"])],
        ),
        ("Keys", map(_key_change, found["Keys"])),
        ("Were out", map(_outage, found["Out"])),
    )
    for label, texts in rows:
        if text := ", ".join(texts):
            yield label, text


def _count(versions: Mapping[str, int]) -> int:
    return sum(versions.values())


def _version_change(one: dict[str, Json]) -> str:
    then, now = (", ".join(filter(None, one[when])) or "none" for when in ("Then", "Now"))
    new = sum(count for version, count in one["Now"].items() if version not in one["Then"])
    total = _count(one["Now"])
    where = "" if new == total else f" ({new} of {total} instances are new)"
    return f"{one['Service']} {then} → {now}{where}"


def _instance_count_change(one: dict[str, Json]) -> str:
    return f"{one['Service']} {_count(one['Then'])} → {_count(one['Now'])}"


def _new_service(one: dict[str, Json]) -> str:
    count = _count(one["Now"])
    return one["Service"] if count == 1 else f"{one['Service']} ({count} instances)"


def _outage(one: dict[str, Json]) -> str:
    name = f"node {one['Name']}" if one["IsNode"] else one["Name"]
    where = f" on one of {one['Instances']} instances" if one["Instances"] > 1 else ""
    return f"{name} {span(one['Seconds'])}{where}{', ongoing' if one['IsOut'] else ''}"


def _key_change(one: dict[str, Json]) -> str:
    if one["Count"] <= KEYS_NAMED_MAX:
        return f"{', '.join(one['Keys'])} {one['What']}"
    return f"{one['Count']} keys in {one['Folder'] or '/'} {one['What']}"


def told(one: dict[str, Json]) -> str:
    """Return a one-line description of a change from `/v1/agent/history`."""
    if one["About"] == "keys":
        return _key_change(one)
    nodes, services = (_names(one, what) for what in ("Node", "Service"))
    where = f" on {nodes}" if nodes else ""
    away = " while this agent was down" if one["WhileAway"] else ""
    match one["About"], one["What"]:
        case "agent", _:
            began, ended = (read_instant(one[when]) for when in ("Began", "At"))
            return f"this agent was down from {began:%H:%M:%S} to {ended:%H:%M:%S}"
        case "versions", _:
            return f"{services} {one['From'] or 'none'} → {one['To'] or 'none'}{where}{away}"
        case "nodes", what:
            return f"{nodes} {what.removeprefix('node ')}{away}"
        case "health", _:
            return (
                f"{services}{where}{_health_change(one)}{away}"
                if services
                else f"{nodes}{_health_change(one)}"
            )
        case _, what:
            text = f" ({one['Text']})" if one["Text"] else ""
            return f"{services} {what}{where}{text}{away}"


def _health_change(one: dict[str, Json]) -> str:
    if one["Maintenance"]:
        what = "in maintenance" if one["To"] == "critical" else "maintenance ended"
    elif one["What"] != "health":
        what = one["What"].removeprefix("node ")
    elif one["Count"] > max(one["NodeCount"], one["ServiceCount"]):
        what = f"changed {one['Count']} times"
    else:
        what = f"{one['From']} → {one['To']}" if one["From"] else one["To"]
    lasted = f", for {span(one['OutSeconds'])}" if one["OutSeconds"] else ""
    line, *_ = one["Text"].strip().splitlines() or [""]
    return f" {what}{lasted}{f': {line}' if line else ''}"


def _names(one: dict[str, Json], what: str) -> str:
    """Return a change's node or service names, or only their count if there are many."""
    names, count = one[f"{what}s"], one[f"{what}Count"]
    return ", ".join(names) if count <= NAMED_MAX else f"{count} {what.lower()}s"


def span(seconds: float) -> str:
    """Format a duration in its largest unit, such as `4 min` or `20 s`."""
    for unit_s, name in _UNITS:
        if seconds >= unit_s:
            return f"{seconds / unit_s:.0f} {name}"
    return f"{seconds:.0f} s"
