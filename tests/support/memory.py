"""Measures the memory that code retains."""

import gc
import tracemalloc
from collections.abc import Callable


def retained_bytes(step: Callable[[int], object], *, warm_up: int, count: int) -> float:
    """Return the mean growth of Python's heap per call of `step`, which gets the call's number.

    The first `warm_up` calls are not measured, so that they can fill bounded caches.
    """
    tracemalloc.start()
    try:
        sizes = []
        for numbers in range(warm_up), range(warm_up, warm_up + count):
            for number in numbers:
                step(number)
            gc.collect()
            sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    return (sizes[1] - sizes[0]) / count
