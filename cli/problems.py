"""Formats the agent's problem list for `doctor` and `why`."""

from collections.abc import Iterator, Sequence

from cli.client import Json
from cli.times import since
from svcmesh.diagnostics.problems import called


def problem_lines(problems: Sequence[dict[str, Json]]) -> Iterator[str]:
    """Yield lines for each problem, its causes and advice. Consequent problems are indented."""
    for one in problems:
        # Older agents send neither `Under` nor a cause's `Count`.
        indent = "  " if one.get("Under") else ""
        yield f"{one['Severity'].upper():<12} {indent}{_headline(one)}"
        if one.get("Repeats"):
            continue
        told = 0
        for cause in one["Causes"]:
            line, *_ = cause["Text"].strip().splitlines() or [""]
            count = cause.get("Count", 1)
            told += count
            if count > 1:
                line = f"{count}x {line}"
            elif cause["Node"]:
                line = f"{cause['Node']}: {line}"
            yield f"{'':<15}{indent}{line}"
        if (more := one["CauseCount"] - told) > 0:
            yield f"{'':<15}{indent}and {more} more"
        for name, value in one.get("About", {}).items():
            yield f"{'':<13}{indent}{name}: {value}"
        if one["Advice"]:
            yield f"{'':<13}{indent}{one['Advice']}"


def _headline(one: dict[str, Json]) -> str:
    who = called(one["Subject"], one["Name"])
    text = f"{who}: {one['Text']}" if who else one["Text"]
    if one.get("Changes"):
        text = f"{text}, {one['Changes']} times"
    return text if one["Since"] is None else f"{text}, {since(one['Since'])}"
