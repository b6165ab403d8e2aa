"""A key counts as repeated only if its value would still be cached."""

from svcmesh.net.http.repeats import RepeatFilter


def test_cycle_that_exceeds_the_cache_is_never_repeated():
    repeats = RepeatFilter(30)
    assert not any(repeats.note(key, 10) for key in "abcd" * 5)


def test_cycle_that_fits_the_cache_is_repeated_despite_earlier_keys():
    repeats = RepeatFilter(30)
    for key in "xy" + "abc" * 2:
        repeats.note(key, 10)
    assert all(repeats.note(key, 10) for key in "abc" * 2)
