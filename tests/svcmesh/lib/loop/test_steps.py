"""Incremental execution of long operations."""

from svcmesh.lib.loop.steps import sort_in_steps


def test_incremental_sort_makes_few_comparisons_per_step() -> None:
    compared = 0

    class Text(str):
        __slots__ = ()

        def __lt__(self, other: str) -> bool:
            nonlocal compared
            compared += 1
            return str.__lt__(self, other)

    texts = [Text(number * 7919 % 10_007) for number in range(10_007)]
    steps, longest = sort_in_steps(texts), 0
    while True:
        compared = 0
        try:
            next(steps)
        except StopIteration as end:
            found = end.value
            break
        longest = max(longest, compared)
    assert longest < 25_000
    assert found == sorted(texts)
