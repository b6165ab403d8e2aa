"""Lays out the agent's problem list for `doctor` and `why`: severity, time and description."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from svcmesh.diagnostics.problems import format_clients, subject_label
from svcmesh.lib.phrases import format_count, join_truncated

from ..client import Json
from ..terminal import Line, split_steps
from ..times import parse_timestamp
from .preceding import SHOWN, describe_preceding, lead_time, preceding_changes

SEVERITY_COLUMNS: Final = 12
CLIENT_LINES_MAX: Final = 5
SERVICES_SHOWN: Final = 8
NAMES_SHOWN: Final = 30
MARGIN: Final = " " * 22
"""The width of the severity and time columns."""
_COLORS: Final = {"outage": "red", "degraded": "yellow", "flapping": "yellow"}
_NOUNS: Final = {"service": "service", "node": "node", "datacenter": "datacenter"}
"""The noun for counting problems of each subject, as in `3 nodes`. The default is `agent`."""

Entry = list[dict[str, Json]]
"""Problems with the same reason, which are printed together."""


def problem_lines(
    problems: Sequence[dict[str, Json]], authors: Mapping[str, str] | None = None
) -> Iterator[Line]:
    """Yield the lines of all problems. An empty line separates a longer entry from the next.

    `authors` has the names of tokens by accessor ID.
    """
    previous: list[Line] = []
    printed: set[object] = set()
    for entry in _entries(problems):
        if not entry[0].get("Under"):
            printed = set()
        lines = list(_entry_lines(entry))
        lines[1:1] = _change_lines(entry, printed, authors or {})
        # A problem stays attached to the one that caused it.
        if previous and not entry[0].get("Under") and max(len(previous), len(lines)) > 1:
            yield Line()
        yield from lines
        previous = lines


def _entries(problems: Sequence[dict[str, Json]]) -> list[Entry]:
    entries: list[Entry] = []
    for problem in problems:
        if problem.get("Repeats") and entries:
            entries[-1].append(problem)
        else:
            entries.append([problem])
    return entries


def _entry_lines(entry: Entry) -> Iterator[Line]:
    first = entry[0]
    severity = first["Severity"]
    margin = f"{severity.upper():<{SEVERITY_COLUMNS}}{_start(entry)}".ljust(len(MARGIN))
    headline, *steps = split_steps(_headline(entry))
    yield Line(headline, margin, _COLORS.get(severity))
    details = [*steps, *_causes(entry)]
    if len(entry) > 1:
        details.append(join_truncated(sorted(problem["Name"] for problem in entry), NAMES_SHOWN))
    services = sorted({name for problem in entry for name in problem.get("Services", ())})
    if services and first["Subject"] == "node":
        details.append(f"affects {join_truncated(services, SERVICES_SHOWN)}")
    details += [
        (f"{problem['Name']}: " if len(entry) > 1 else "")
        + format_clients(problem["Clients"], problem["ClientCount"])
        for problem in [one for one in entry if one.get("Clients")][:CLIENT_LINES_MAX]
    ]
    # Metadata is shown only if it applies to the whole entry.
    details += [
        f"{name}: {value}"
        for name, value in first.get("About", {}).items()
        if all(problem["About"].get(name) == value for problem in entry)
    ]
    details += split_steps(first["Advice"])
    yield from (Line(text, MARGIN) for text in details if text)


def _change_lines(entry: Entry, printed: set[object], authors: Mapping[str, str]) -> Iterator[Line]:
    """Yield lines for the changes that preceded `entry`, except those already in `printed`."""
    changes, count = preceding_changes(entry, printed)
    own = entry[0]["Name"] if len(entry) == 1 else ""
    for change in changes[:SHOWN]:
        margin = lead_time(change["Seconds"]).rjust(len(MARGIN) - 2).ljust(len(MARGIN))
        yield Line(describe_preceding(change, own, authors), margin)
    if count > SHOWN:
        yield Line(
            f"and {format_count(count - SHOWN, 'more change')}: see `svcmesh changes`", MARGIN
        )


def _start(entry: Entry) -> str:
    """Return when the first of the problems began: the time, or after a day, the date."""
    if any(problem["Since"] is None for problem in entry):
        return ""
    at = min(parse_timestamp(problem["Since"]) for problem in entry)
    is_recent = (datetime.now(UTC) - at).days < 1
    return f"{at:%H:%M:%S}" if is_recent else f"{at:%b} {at.day}"


def _headline(entry: Entry) -> str:
    first = entry[0]
    subject, text = subject_label(first["Subject"], first["Name"]), first["Text"]
    if len(entry) > 1:
        counted = format_count(len(entry), _NOUNS.get(first["Subject"], "agent"))
        subject = subject_label(first["Subject"], counted)
        if first["Severity"] == "outage" and first["Subject"] == "service":
            subject, text = "", f"{subject} are down"
        elif all(problem["Text"] == text for problem in entry):
            subject += ", each"
        else:
            text = "some instances of each are affected"
    elif first.get("Changes"):
        text = f"{text}, {first['Changes']} times"
    text = f"{subject}: {text}" if subject else text
    under = first.get("Under")
    return f"{text} (affected by {under['Name']})" if under and under["Name"] else text


def _causes(entry: Entry) -> Iterator[str]:
    """Yield a line for each cause of the entry's first problem, with its count in all problems."""
    shown_count = 0
    for position, cause in enumerate(entry[0]["Causes"]):
        same = [other for problem in entry for other in problem["Causes"][position : position + 1]]
        count = sum(other.get("Count", 1) for other in same)
        shown_count += count
        line, *_ = cause["Text"].strip().splitlines() or [""]
        if any(other["Text"] != cause["Text"] for other in same):
            yield f"{count}x, such as {entry[0]['Name']}: {line}"
        elif count > 1 and cause["Node"]:
            # `Node` identifies only one of the checks that a cause counts.
            is_one_node = count == len(same) and len({other["Node"] for other in same}) == 1
            yield f"{count}x {line}" + (f" (on {cause['Node']})" if is_one_node else "")
        else:
            yield f"{cause['Node']}: {line}" if cause["Node"] else line
    if (more := sum(problem["CauseCount"] for problem in entry) - shown_count) > 0:
        yield f"and {more} more"
