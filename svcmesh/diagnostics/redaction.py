"""How sentences name nodes: only those that whoever reads them may read."""

from collections.abc import Iterable, Sequence
from heapq import nsmallest
from typing import Final

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.lib.phrases import first_of

NAMES_SHOWN: Final = 5
HIDDEN: Final = "a node that you may not see"


def node_called(name: str, sight: ResultFilter) -> str:
    """A node's name, for who may see it."""
    return name if sight.node(name) else HIDDEN


def nodes_called(names: Iterable[str], sight: ResultFilter) -> str:
    """Several: the first of those that may be seen, and how many more there are."""
    every = list(names)
    return some_of([name for name in every if sight.node(name)], count=len(every))


def some_of(names: Sequence[str], *, count: int | None = None) -> str:
    """The first of these names in their order, and how many more there are, of `count` in all."""
    count = len(names) if count is None else count
    if not names:
        return f"{count} that you may not see"
    return first_of(nsmallest(NAMES_SHOWN, names), NAMES_SHOWN, count=count)
