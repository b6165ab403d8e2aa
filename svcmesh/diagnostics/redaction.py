"""Formats node names for messages, hiding nodes that the caller's token cannot read."""

from collections.abc import Iterable, Sequence
from heapq import nsmallest
from typing import Final

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.lib.phrases import join_truncated

NAMES_SHOWN: Final = 5
HIDDEN: Final = "a node hidden by ACLs"


def redact_node(name: str, result_filter: ResultFilter) -> str:
    """Return the node's name, or a placeholder if the caller is not allowed to read the node."""
    return name if result_filter.node(name) else HIDDEN


def redact_nodes(names: Iterable[str], result_filter: ResultFilter) -> str:
    """Format the first few node names that the caller can read, and a count of the rest."""
    all_names = list(names)
    return format_names(
        [name for name in all_names if result_filter.node(name)], count=len(all_names)
    )


def format_names(names: Sequence[str], *, count: int | None = None) -> str:
    """Format the alphabetically first few `names`, and a count of the rest.

    `count` is the total including hidden names, and defaults to `len(names)`.
    """
    count = len(names) if count is None else count
    if not names:
        return f"{count} hidden by ACLs"
    return join_truncated(nsmallest(NAMES_SHOWN, names), NAMES_SHOWN, count=count)
