"""Keeps a sample of a test's seeds, sizes or examples in the quick suite. The rest are `slow`."""

from collections.abc import Callable, Iterable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis.strategies import SearchStrategy


def sampled(values: Iterable[object], *, quick: int) -> list[object]:
    """Return `values` for `parametrize`, with all but the first `quick` of them marked `slow`."""
    return [
        value if number < quick else pytest.param(value, marks=pytest.mark.slow)
        for number, value in enumerate(values)
    ]


def given_sampled(
    strategy: SearchStrategy[Any], *, quick: int, slow: int, **options: Any
) -> Callable[[Callable[[Any], None]], Callable[[int], None]]:
    """Like `given`, but make two tests, with `quick` and `slow` examples.

    `options` are further Hypothesis settings.
    """

    def decorate(check: Callable[[Any], None]) -> Callable[[int], None]:
        @pytest.mark.parametrize("examples", sampled([quick, slow], quick=1))
        def test(examples: int) -> None:
            settings(max_examples=examples, **options)(given(strategy)(check))()

        return test

    return decorate
