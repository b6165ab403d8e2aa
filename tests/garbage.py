"""Find leaked objects while the garbage collector is disabled."""

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager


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
