"""The history checker accepts exactly the histories that the KV store's guarantees allow."""

from itertools import combinations, permutations
from random import Random

import pytest

from tests.interop.bad_network.history import Operation, Outcome, Read, Write, find_violations


def problems(*history: Operation) -> list[str]:
    return [text.partition(":")[0] for text in find_violations(history)]


def test_sequential_history_is_accepted() -> None:
    assert not problems(
        Read("k", None, 0, 1), Write("k", "a", 2, 3), Read("k", "a", 4, 5), Read("j", None, 6, 7)
    )


@pytest.mark.parametrize("value", ["a", "b"])
def test_read_during_a_write_may_return_either_value(value: str) -> None:
    assert not problems(Write("k", "a", 0, 1), Write("k", "b", 2, 5), Read("k", value, 3, 4))


def test_stale_read_is_rejected() -> None:
    history = Write("k", "a", 0, 1), Write("k", "b", 2, 3), Read("k", "a", 4, 5)
    assert problems(*history) == ["not linearizable"]


@pytest.mark.parametrize("outcome", [Outcome.ACKNOWLEDGED, Outcome.UNKNOWN])
def test_read_that_goes_back_in_time_during_a_write_is_rejected(outcome: Outcome) -> None:
    writes = Write("k", "a", 0, 1), Write("k", "b", 2, 9, outcome)
    assert problems(*writes, Read("k", "b", 3, 4), Read("k", "a", 5, 6)) == ["not linearizable"]


def test_lost_write_is_rejected() -> None:
    assert problems(Write("k", "a", 0, 1), Read("k", None, 2, 3)) == ["not linearizable"]


@pytest.mark.parametrize("outcome", [Outcome.ACKNOWLEDGED, Outcome.UNKNOWN])
def test_write_that_is_applied_again_after_a_later_write_is_rejected(outcome: Outcome) -> None:
    assert problems(
        Write("k", "a", 0, 1, outcome),
        Read("k", "a", 2, 3, modify_index=10),
        Write("k", "b", 4, 5),
        Read("k", "a", 6, 7, modify_index=12),
    ) == ["a write was applied twice", "not linearizable"]


def test_duplicate_write_is_rejected_even_if_the_values_are_linearizable() -> None:
    assert problems(
        Write("k", "a", 0, 9), Read("k", "a", 1, 2, 10), Read("k", "a", 3, 4, 12)
    ) == ["a write was applied twice"]  # fmt: skip


def test_write_that_is_applied_despite_its_error_is_rejected() -> None:
    history = Write("k", "a", 0, 1, Outcome.REJECTED), Read("k", "a", 2, 3)
    assert problems(*history) == ["a rejected write was applied"]


def test_write_that_returned_an_error_need_not_be_applied() -> None:
    writes = Write("k", "a", 0, 1, Outcome.REJECTED), Write("k", "b", 0, 1, Outcome.UNKNOWN)
    assert not problems(*writes, Read("k", None, 2, 3))


def test_write_with_an_unknown_outcome_may_be_applied_after_a_later_write() -> None:
    writes = Write("k", "a", 0, 1, Outcome.UNKNOWN), Write("k", "b", 2, 3)
    assert not problems(*writes, Read("k", "b", 4, 5), Read("k", "a", 6, 7))


def test_read_of_a_value_that_was_not_written_yet_is_rejected() -> None:
    assert problems(Read("k", "a", 0, 1)) == ["a value was read but never written"]
    assert problems(Read("k", "a", 0, 1), Write("k", "a", 2, 3)) == [
        "a value was read before it was written"
    ]


def test_checker_agrees_with_an_exhaustive_search(seed: int) -> None:
    rng, verdicts = Random(seed), []
    for _ in range(500):
        history = random_history(rng)
        verdicts.append(is_linearizable(history))
        assert (not find_violations(history)) == verdicts[-1], history
    assert 50 < sum(verdicts) < 450


def random_history(rng: Random) -> list[Operation]:
    def interval(earliest: int) -> tuple[int, int]:
        start = earliest + rng.randrange(8)
        return start, start + rng.randrange(1, 5)

    outcomes = rng.choices(list(Outcome), weights=(6, 1, 2), k=2)
    writes = [Write("k", v, *interval(0), o) for v, o in zip("ab", outcomes, strict=True)]
    return [*writes, *(Read("k", rng.choice([None, *"aabb"]), *interval(2)) for _ in range(3))]


def is_linearizable(history: list[Operation]) -> bool:
    """Try every order. A write with an unknown outcome that was never applied can go last."""

    def outcome(operation: Operation) -> Outcome:
        return operation.outcome if isinstance(operation, Write) else Outcome.ACKNOWLEDGED

    def is_legal(order: tuple[Operation, ...]) -> bool:
        value = None
        for operation in order:
            if isinstance(operation, Write):
                value = operation.value
            elif operation.value != value:
                return False
        return not any(
            outcome(later) is Outcome.ACKNOWLEDGED and later.ended_at < earlier.started_at
            for earlier, later in combinations(order, 2)
        )

    possible = [operation for operation in history if outcome(operation) is not Outcome.REJECTED]
    return any(map(is_legal, permutations(possible)))
