"""Describes the changes that preceded a problem, without presenting them as its cause."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from svcmesh.lib.phrases import format_count

from ..client import Client, Json
from ..errors import ApiError
from ..times import age
from .changes import describe_change
from .edits import author_names, by_author, describe_edit, describe_edits

SHOWN: Final = 2
NAMES_MAX: Final = 3
_EVENTS: Final = ("registered", "deregistered", "redefined")

Change = dict[str, Json]


def authors_of(client: Client, problems: Iterable[dict[str, Json]]) -> dict[str, str]:
    """Return token descriptions by accessor ID, to show who made the changes before `problems`."""
    changes = (change for problem in problems for change in problem.get("Before", ()))
    return author_names(client, (change["By"] for change in changes))


def last_intention_change(client: Client, source: str, destination: str) -> str:
    """Describe the latest change to an intention that matches `source` and `destination`.

    Return "" if there was none in the last 24 hours, or the history cannot be read.
    """
    try:
        history = client.get("/v1/agent/history", [("about", "intentions")])
    except ApiError:
        return ""
    sources, destinations = ({name.lower(), "*"} for name in (source, destination))
    for change in history["Changes"]:
        if change["Source"].lower() in sources and change["Destination"].lower() in destinations:
            author = by_author(change["ChangedBy"], author_names(client, [change["ChangedBy"]]))
            return f"changed {age(change['At'])} ago: {describe_change(change)}{author}"
    return ""


def preceding_changes(
    problems: Sequence[dict[str, Json]], printed: set[object]
) -> tuple[list[Change], int]:
    """Merge the changes that preceded `problems`, which are printed together.

    Return the merged changes, and their count including those that the agent did not list. The same
    change to several services or nodes becomes one, with all of them in `Names`. Changes in
    `printed` are omitted, and the others are added to it.
    """
    merged: dict[object, Change] = {}
    unlisted = 0
    for problem in problems:
        before = problem.get("Before", [])
        unlisted = max(unlisted, problem.get("BeforeCount", 0) - len(before))
        for change in before:
            values = change["Subject"], change["What"], change["From"], change["To"]
            if (identity := (change["Name"], change["At"], values)) in printed:
                continue
            printed.add(identity)
            is_in_catalog = change["Subject"] in ("service", "node")
            key = (values, str(change["Also"])) if is_in_catalog else identity
            merged.setdefault(key, {**change, "Names": []})["Names"].append(change["Name"])
    changes = sorted(merged.values(), key=lambda change: -len(change["Names"]))
    return changes, len(changes) + unlisted


def lead_time(seconds: float) -> str:
    """Format how long before a problem a change was made, such as `4 s earlier:`."""
    if seconds < 0:
        return "same time:"
    if seconds < 1:
        return "<1 s earlier:"
    return f"{seconds:.0f} s earlier:" if seconds < 60 else f"{seconds // 60:.0f} min earlier:"


def describe_preceding(change: Change, own_name: str, authors: Mapping[str, str]) -> str:
    """Describe one result of `preceding_changes`. The problem's `own_name` is not repeated."""
    subject, names, what = change["Subject"], change["Names"], change["What"]
    old, new, note = change["From"], change["To"], change["Note"]
    if subject in ("key", "intention"):
        label = f"{subject} {change['Name']}"
        text = describe_edit(f"{label}:", old, new) if old or new else f"{label} {what}"
        return text + (f' ("{note}")' if note else "") + by_author(change["By"], authors)
    if what in _EVENTS:
        text = f"{what} (version {old or new})" if old or new else what
    else:
        text = describe_edits([change, *change["Also"]])
    if subject == "node":
        return f"node {text} on {_nodes(change) if len(names) == 1 else _names(names, 'node')}"
    prefix = "" if names == [own_name] else f"{_names(names, 'service')}: "
    if len(names) > 1 or not change["NodeCount"]:
        return prefix + text
    return f"{prefix}{text} on {_nodes(change)}" + (f"; {note}" if note else "")


def _nodes(change: Change) -> str:
    nodes, count = change["Nodes"], change["NodeCount"]
    return ", ".join(nodes) if count == len(nodes) else format_count(count, "node")


def _names(names: Sequence[str], noun: str) -> str:
    return ", ".join(names) if len(names) <= NAMES_MAX else format_count(len(names), noun)
