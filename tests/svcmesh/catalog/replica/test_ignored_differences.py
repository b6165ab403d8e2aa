from svcmesh.catalog.replica.ignored_differences import (
    PAIRS_MAX,
    SETTLED_S,
    SHOWN_MAX,
    IgnoredDifferences,
)


def test_difference_is_ignored_after_two_fruitless_comparisons() -> None:
    settled = IgnoredDifferences()
    settled.note(1, 2, now=0.0)
    assert settled.ignored_for(1, now=0.0) == ()
    settled.note(1, 2, now=1.0)
    assert settled.ignored_for(1, now=1.0) == (2,)


def test_difference_is_ignored_only_for_the_same_local_fingerprint() -> None:
    settled = IgnoredDifferences()
    for now in (0.0, 1.0):
        settled.note(1, 2, now=now)
    assert settled.ignored_for(3, now=1.0) == ()


def test_ignored_difference_expires() -> None:
    settled = IgnoredDifferences()
    for now in (0.0, 1.0):
        settled.note(1, 2, now=now)
    late = 1.0 + SETTLED_S
    assert settled.ignored_for(1, now=late) == ()
    settled.note(1, 2, now=late)
    assert settled.ignored_for(1, now=late) == ()


def test_only_the_latest_ignored_fingerprints_are_returned() -> None:
    settled = IgnoredDifferences()
    for remote in range(2 * PAIRS_MAX):
        for now in (0.0, 1.0):
            settled.note(1, remote, now=now)
    shown = settled.ignored_for(1, now=1.0)
    assert shown == tuple(range(2 * PAIRS_MAX - SHOWN_MAX, 2 * PAIRS_MAX))
