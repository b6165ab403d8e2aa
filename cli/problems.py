"""Formats the agent's problem list for `doctor` and `why`."""

from collections.abc import Iterator, Sequence

from cli.client import Json
from cli.times import since
from svcmesh.diagnostics.problems import subject_label


def problem_lines(problems: Sequence[dict[str, Json]]) -> Iterator[str]:
    """Yield lines for each problem, its causes and advice. Consequent problems are indented."""
    for problem in problems:
        # Older agents send neither `Under` nor a cause's `Count`.
        indent = "  " if problem.get("Under") else ""
        yield f"{problem['Severity'].upper():<12} {indent}{_headline(problem)}"
        if problem.get("Repeats"):
            continue
        shown_count = 0
        for cause in problem["Causes"]:
            line, *_ = cause["Text"].strip().splitlines() or [""]
            count = cause.get("Count", 1)
            shown_count += count
            if count > 1:
                line = f"{count}x {line}"
            elif cause["Node"]:
                line = f"{cause['Node']}: {line}"
            yield f"{'':<15}{indent}{line}"
        if (more := problem["CauseCount"] - shown_count) > 0:
            yield f"{'':<15}{indent}and {more} more"
        for name, value in problem.get("About", {}).items():
            yield f"{'':<13}{indent}{name}: {value}"
        if problem["Advice"]:
            yield f"{'':<13}{indent}{problem['Advice']}"


def _headline(problem: dict[str, Json]) -> str:
    subject = subject_label(problem["Subject"], problem["Name"])
    text = f"{subject}: {problem['Text']}" if subject else problem["Text"]
    if problem.get("Changes"):
        text = f"{text}, {problem['Changes']} times"
    return text if problem["Since"] is None else f"{text}, {since(problem['Since'])}"
