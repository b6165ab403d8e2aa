"""`svcmesh acl check` and `svcmesh acl denied`: what tokens may do, and what they miss."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final

from cli.client import CLIENT, Client, Json, failing
from cli.errors import CommandError
from cli.flags import command, flag
from cli.output import say
from cli.tables import FORMAT, show
from svcmesh.lib.phrases import counted, first_of

NAMES_MAX: Final = 10
"""Nodes that are listed."""

DENIED_STATUS: Final = 2


@command(arguments="RESOURCE:ACCESS[:NAME]...")
def check(args: tuple[str, ...], client: Client = CLIENT) -> int:
    """Say whether a token may do something, and which rule decides.

    Such as `svcmesh acl check -token=SECRET key:write:config/web operator:read`. The exit code is 0
    if everything is allowed, 2 if something is not, and 1 if the agent could not be asked.
    """
    if not args:
        raise CommandError("Missing what to check, such as key:write:config/web")
    asked = []
    for text in args:
        resource, _, rest = text.partition(":")
        access, _, name = rest.partition(":")
        if not access:
            raise CommandError(f"{text}: expected RESOURCE:ACCESS[:NAME], as key:write:config/web")
        asked.append({"Resource": resource, "Access": access, "Segment": name})
    with failing("Error checking the token"):
        answers: Json = client.send("POST", "/v1/internal/acl/authorize", (), json.dumps(asked))
    if len(answers) != len(args):
        raise CommandError(
            f"Error checking the token: {len(answers)} answers to {len(args)} questions"
        )
    for text, answer in zip(args, answers, strict=True):
        say(f"{'yes' if answer['Allow'] else 'no '}  {text}  ({_why(answer)})")
    return 0 if all(answer["Allow"] for answer in answers) else DENIED_STATUS


def _why(answer: dict[str, Json]) -> str:
    if "Rule" not in answer:
        return "no rule of the token is about it: acl.default_policy decides"
    return f"policy {answer['Policy']}: {answer['Rule']}" if answer["Policy"] else answer["Rule"]


@command()
def denied(
    client: Client = CLIENT,
    as_json: bool = FORMAT,
    since: float | None = flag(
        "Only what was missing within that time, such as 24h. Give it some minutes more than you "
        "need: what is asked all the time is noted every ten.",
    ),
) -> int:
    """List what was refused, or would be if `acl.enforce` were on, and the rules that it takes.

    By token, with the smallest rules that allow what it did; they can be put into a policy as they
    are. What a token has been allowed since is not listed any more. The exit code is 0 if there is
    nothing, 2 if there is something, and 1 if nobody knows.
    """
    with failing("Error asking what was refused"):
        found: dict[str, Json] = client.read("/v1/acl/denied").value
    if since is not None:
        found["Tokens"] = list(
            _latest(found["Tokens"], datetime.now(UTC) - timedelta(seconds=since))
        )
    show(found, _print, as_json=as_json)
    return DENIED_STATUS if found["Tokens"] else 0


def _latest(tokens: list[Json], begin: datetime) -> Iterator[Json]:
    """What tokens have lacked since then."""
    for token in tokens:
        missing = [row for row in _rows(token) if datetime.fromisoformat(row["Last"]) >= begin]
        if missing:
            rules = [row["Rule"] for row in missing]
            yield {**token, "Rules": rules, "Missing": missing}


def _rows(token: Json) -> list[Json]:
    """Each missing rule; servers of earlier releases say of the token alone when."""
    found: list[Json] = token.get("Missing") or [
        {"Rule": rule, "Last": token["Last"]} for rule in token["Rules"]
    ]
    return found


def _print(found: dict[str, Json]) -> None:
    for token in found["Tokens"]:
        about = f" ({token['Description']})" if token["Description"] else ""
        say(f"{token['AccessorID']}{about}")
        times, by = counted(token["Count"], "time"), first_of(token["Nodes"], NAMES_MAX)
        say(f"  {times} since {token['Since']}, last {token['Last']}, by {by}")
        rows = _rows(token)
        width = max(len(row["Rule"]) for row in rows)
        for row in rows:
            line = f"    {row['Rule']:{width}}"
            if "Count" in row:
                line += f"  # {counted(row['Count'], 'time')}, last {row['Last']}"
            say(line.rstrip())
        say()
    if not found["Tokens"]:
        say("Nothing was refused, or would have been")
    if found["Enforced"]:
        say(f"Enforced already by {first_of(found['Enforced'], NAMES_MAX)}")
    if found["Unknown"]:
        why = "older, cut off, or without a token for their node"
        say(f"Not known of {first_of(found['Unknown'], NAMES_MAX)}: {why}")
