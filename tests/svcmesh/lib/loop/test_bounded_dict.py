from svcmesh.lib.loop.bounded_dict import (
    LONG_KEYS_BYTES_MAX,
    BoundedDict,
    RepeatSuppressor,
    bounded_cache,
)


def test_least_recently_set_entry_is_evicted() -> None:
    entries: BoundedDict[str, int] = BoundedDict(2)
    entries["a"] = entries["b"] = 1
    entries["a"] = 2
    entries["c"] = 3
    assert dict(entries) == {"a": 2, "c": 3}


def test_message_is_suppressed_until_the_interval_elapses() -> None:
    suppressor = RepeatSuppressor(60.0)
    times = [("a", 0.0), ("b", 1.0), ("a", 59.0), ("a", 60.0), ("a", 61.0)]
    assert [suppressor.is_due(what, now=now) for what, now in times] == [
        True,
        True,
        False,
        True,
        False,
    ]


def test_reset_message_is_due_immediately() -> None:
    suppressor = RepeatSuppressor(60.0)
    assert not suppressor.reset()
    assert suppressor.is_due(now=0.0)
    assert suppressor.reset()
    assert suppressor.is_due(now=1.0)


def test_long_keys_evict_only_other_long_keys():
    entries = BoundedDict(100)
    entries["short"] = 0
    for letter in "abbc":
        entries[1, letter * (LONG_KEYS_BYTES_MAX // 2)] = letter
    assert list(entries.values()) == [0, "b", "c"]


def test_long_key_that_is_set_again_is_evicted_last():
    entries = BoundedDict(100)
    for letter in "abac":
        entries[letter * (LONG_KEYS_BYTES_MAX // 2)] = letter
    assert list(entries.values()) == ["a", "c"]


def test_function_cache_forgets_long_arguments_beyond_their_limit():
    calls = []
    first_of = bounded_cache(100)(lambda text: calls.append(text[0]))
    for letter in "abacca":
        first_of(letter * (LONG_KEYS_BYTES_MAX // 2))
    assert calls == list("abca")
