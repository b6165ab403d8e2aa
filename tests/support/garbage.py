"""Find the objects that only the garbage collector would free."""

import asyncio
import gc
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import FrameType, FunctionType


@contextmanager
def track_new_objects(*kinds: type) -> Iterator[Callable[[], list[object]]]:
    """Disable the collector and yield a function that lists new, live instances of `kinds`."""

    def found() -> list[object]:
        return [thing for thing in gc.get_objects() if isinstance(thing, kinds)]

    gc.collect()
    gc.disable()
    # Keep these alive, so that new objects cannot reuse their IDs.
    before = found()
    known = set(map(id, before))
    try:
        yield lambda: [thing for thing in found() if id(thing) not in known]
    finally:
        gc.enable()


@contextmanager
def track_cycles() -> Iterator[Callable[[], Counter[str]]]:
    """Yield a function that counts the reference cycles that have become garbage since.

    A cycle is described by the names of its types and functions. Cycles through the tests' own
    objects are left out.
    """

    def found() -> Counter[str]:
        gc.collect()
        graph = {id(thing): thing for thing in gc.garbage if not _is_from_tests(thing)}
        return Counter(" ".join(sorted({*map(_name, cycle)})) for cycle in _cycles(graph))

    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield found
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


def _is_from_tests(thing: object) -> bool:
    return type(thing).__module__.startswith("tests.") and not asyncio.isfuture(thing)


def _name(thing: object) -> str:
    if isinstance(thing, FrameType):
        return f"{thing.f_code.co_qualname}()"
    return f"{thing.__qualname__}()" if isinstance(thing, FunctionType) else type(thing).__name__


def _cycles(graph: dict[int, object]) -> Iterator[list[object]]:
    """Yield the strongly connected components that contain a cycle (Kosaraju's algorithm)."""
    targets = {key: graph.keys() & map(id, gc.get_referents(one)) for key, one in graph.items()}
    sources = defaultdict(set)
    for key, found in targets.items():
        for target in found:
            sources[target].add(key)
    seen: set[int] = set()
    order = [key for start in graph for key in _postorder(start, targets, seen)]
    seen.clear()
    for start in reversed(order):
        component = [graph[key] for key in _postorder(start, sources, seen)]
        if len(component) > 1 or (component and start in targets[start]):
            yield component


def _postorder(start: int, edges: Mapping[int, set[int]], seen: set[int]) -> Iterator[int]:
    stack = [(start, False)]
    while stack:
        key, is_visited = stack.pop()
        if is_visited:
            yield key
        elif key not in seen:
            seen.add(key)
            stack += [(key, True), *((target, False) for target in edges[key])]
