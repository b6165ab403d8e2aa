"""Formats node names for messages, hiding nodes that the caller's token cannot read."""

from collections.abc import Iterable, Sequence
from heapq import nsmallest
from typing import Final

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.lib.phrases import first_of

NAMES_SHOWN: Final = 5
HIDDEN: Final = "a node hidden by ACLs"


def node_called(name: str, sight: ResultFilter) -> str:
    """Return the node's name, or a placeholder if the caller is not allowed to read the node."""
    return name if sight.node(name) else HIDDEN


def nodes_called(names: Iterable[str], sight: ResultFilter) -> str:
    """Format the first few node names that the caller can read, and a count of the rest."""
    all_names = list(names)
    return some_of([name for name in all_names if sight.node(name)], count=len(all_names))


def some_of(names: Sequence[str], *, count: int | None = None) -> str:
    """Format the alphabetically first few `names`, and a count of the rest.

    `count` is the total including hidden names, and defaults to `len(names)`.
    """
    count = len(names) if count is None else count
    if not names:
        return f"{count} hidden by ACLs"
    return first_of(nsmallest(NAMES_SHOWN, names), NAMES_SHOWN, count=count)
