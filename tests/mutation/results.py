"""The file in which runs collect their verdicts, so that a later run can continue."""

from enum import Enum
from pathlib import Path

from tests.mutation.mutations import Mutation


class Verdict(Enum):
    KILLED = "killed"
    SURVIVED = "survived"
    NOT_REACHED = "not reached"
    TIMED_OUT = "timed out"
    UNFINISHED = "unfinished"


def append_result(file: Path, mutation: Mutation, verdict: Verdict) -> None:
    with file.open("a") as lines:
        print(verdict.value, mutation.span[0], mutation.name, sep="\t", file=lines)


def read_results(file: Path) -> dict[str, Verdict]:
    """Return the latest verdict for each name of a mutation."""
    lines = file.read_text().splitlines() if file.exists() else []
    rows = (line.split("\t", 2) for line in lines)
    return {name: Verdict(verdict) for verdict, _, name in rows}
