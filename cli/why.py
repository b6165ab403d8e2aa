"""`svcmesh why`: the story behind a node's or a service's state, as one agent remembers it."""

import textwrap
from collections.abc import Iterator
from typing import Final

from cli.client import CLIENT, Client, Json, NotFoundError, failing
from cli.errors import CommandError
from cli.flags import command, flag
from cli.output import say
from cli.problems import problem_lines
from cli.tables import FORMAT, print_json, show
from cli.times import age, age_s, read_instant, since
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.urls import path_segment

OUTPUT_LINES_MAX: Final = 4
FLAPPING_S: Final = 600.0
FLAPPING_CHANGES: Final = 4
"""A check with so many changes in that time is unsteady."""
_BODY: Final = " " * 6


@command(arguments="NAME")
def why(
    args: tuple[str, ...],
    client: Client = CLIENT,
    node: bool = flag("NAME is a node."),
    service: bool = flag("NAME is the id of a service instance, or a service."),
    as_json: bool = FORMAT,
    from_: str | None = flag(
        "A service that calls NAME: show whether it may, and why it was refused. Exit status 2: it "
        "may not.",
        "service",
        names=("from",),
    ),
) -> int | None:
    """Show why a node is seen as it is, or why a service instance is, or is not, in answers.

    NAME is the id of a service instance, the name of a service, or the name of a node, whichever
    there is. Of a node: who suspected, confirmed, refuted and declared it, when and why. Of a
    service: every check that has a say, since when, by whom, and whether DNS answers with it.
    """
    if len(args) != 1:
        raise CommandError("Expected one argument: the name of a node, or of a service")
    if node and service:
        raise CommandError("Only one of -node or -service may be provided")
    if from_ and node:
        raise CommandError("-node may not be provided with -from: services call each other")
    if from_:
        return _calls(client, from_, args[0], as_json=as_json)
    found = None if node else _ask(client, f"service/{path_segment(args[0])}", is_last=service)
    if found is not None:
        lines = list(service_story(found))
    else:
        found = _ask(client, path_segment(args[0]), is_last=True)
        lines = story(found)
    if problems := found.get("Problems"):
        lines += ["", *problem_lines(problems)]
    show(found, lambda _: say("\n".join(lines)), as_json=as_json)
    return None


def _calls(client: Client, source: str, destination: str, *, as_json: bool) -> int:
    """Show whether one service may call another."""
    from cli.intention import PATH, refused

    with failing("Error asking why"):
        asked = [("source", source), ("destination", destination)]
        found = client.get(f"{PATH}/why", asked)
    status = 0 if found["Allowed"] else 2
    if as_json:
        print_json(found)
        return status
    one = found["Intention"]
    why = f"no intention {'denies' if found['Allowed'] else 'allows'} it"
    if one is not None:
        pair = f"{one['SourceName']} => {one['DestinationName']}, {one['Action']}"
        why = f"intention {one['ID']} ({pair}), {since(one['UpdatedAt'])}"
    say(f"{source} {'may' if found['Allowed'] else 'may not'} call {destination}: {why}")
    for refusal in found["Refused"]:
        say(f"  {refused(refusal)}")
    return status


def _ask(client: Client, path: str, *, is_last: bool) -> Json:
    """The answer; None when there is no such thing, unless it is the last that can be asked for."""
    with failing("Error asking why"):
        try:
            return client.get(f"/v1/agent/why/{path}")
        except NotFoundError:
            if is_last:
                raise
    return None


def story(found: dict[str, Json]) -> list[str]:
    """A member's standing as lines: what it is, then one line for each step."""
    where = f" ({found['Address']})" if found["Address"] else ""
    verb = "has" if found["Status"] in ("failed", "left") else "is"
    lines = [f"{found['Node']} {verb} {found['Status']}{where}"]
    if not found["Timeline"]:
        return [*lines, "  nobody has doubted it as far as this agent remembers"]
    return [*lines, *_timeline(found["Timeline"])]


def _timeline(steps: list[dict[str, Json]]) -> Iterator[str]:
    day = ""
    for step in steps:
        at = read_instant(step["At"])
        if f"{at:%Y-%m-%d}" != day:
            day = f"{at:%Y-%m-%d}"
            yield f"  {day}"
        yield f"  {at:%H:%M:%S}.{at.microsecond // 1000:03}  {step['Text']}"


def service_story(found: dict[str, Json]) -> Iterator[str]:
    """Each instance: whether DNS answers with it, what keeps it out, and its other checks."""
    for number, instance in enumerate(found["Instances"]):
        if number:
            yield ""
        yield _headline(instance)
        excluding = [check for check in instance["Checks"] if check["Excludes"]]
        for position, check in enumerate(excluding):
            yield f"  {'and' if position else 'because'} {_claim(check, found)}"
            if check["Kind"] != "member":
                yield from _output(check)
                yield from _history(check)
            elif instance["Member"] is not None:
                yield from (f"    {line}" for line in _timeline(instance["Member"]["Timeline"]))
        for check in instance["Checks"]:
            if not check["Excludes"]:
                yield f"  {_claim(check, found)}"
                if check["Status"] != "passing":
                    yield from _output(check)
                if flaps(check):
                    yield from _history(check)
        if not instance["Checks"]:
            yield "  nothing checks it"
        # Earlier agents do not say.
        if queries := instance.get("Queries"):
            more = ", and more" if instance.get("MoreQueries") else ""
            yield f"  prepared queries for it: {', '.join(one['Name'] for one in queries)}{more}"


def _headline(instance: dict[str, Json]) -> str:
    where = join_host_port(instance["Address"], instance["Port"])
    is_named = instance["ServiceID"] != instance["Service"]
    what = f"{instance['ServiceID']} ({instance['Service']})" if is_named else instance["Service"]
    node = f"{instance['Node']}, which has no agent," if instance["External"] else instance["Node"]
    verdict = "DNS answers with it" if instance["Answered"] else "DNS leaves it out"
    return f"{what} on {node} at {where}: {verdict}"


def _claim(check: dict[str, Json], found: dict[str, Json]) -> str:
    status = check["Status"]
    match check["Kind"]:
        case "member":
            state = "is alive" if status == "passing" else "has failed"
            what = f"its node {state}, as {check['SeenBy']} sees it"
        case "maintenance":
            of_whom = "its node" if check["CheckID"] == "_node_maintenance" else "it"
            what = f"{of_whom} is in maintenance"
        case kind:
            whose = "a check of its node" if kind == "node" else "its check"
            named = f" ({check['Name']})" if check["Name"] != check["CheckID"] else ""
            what = f"{whose} {check['CheckID']}{named} is {status}, seen by {check['SeenBy']}"
    return ", ".join(filter(None, (what, _since(check, found))))


def _since(check: dict[str, Json], found: dict[str, Json]) -> str:
    if check["Since"] is not None:
        return since(check["Since"])
    if check["Status"] == "passing":
        return ""  # it may be new: that a check passes from the start is not remembered
    # What happened before that, nobody here has seen.
    return f"for at least {age(found['RemembersSince'])}"


def _output(check: dict[str, Json]) -> list[str]:
    text = (check["Output"] or "").strip()
    lines = [line for line in text.splitlines() if line.strip()][:OUTPUT_LINES_MAX]
    return textwrap.indent("\n".join(lines), _BODY).splitlines()


def flaps(check: dict[str, Json]) -> bool:
    """Whether it has changed again and again of late, however it is at this moment."""
    of_late = [step for step in check["History"] if age_s(step["At"]) < FLAPPING_S]
    return len(of_late) >= FLAPPING_CHANGES


def _history(check: dict[str, Json]) -> Iterator[str]:
    """Earlier changes, when there were any: a check that flaps is another problem."""
    for entry in check["History"][1:]:
        at = read_instant(entry["At"])
        came = f"from {entry['From']} to" if entry["From"] else "first seen"
        yield f"{_BODY}before: {at:%Y-%m-%d %H:%M:%S} {came} {entry['To'] or 'removed'}"
