from svcmesh.lib.loop.bounded_dict import BoundedDict, RepeatSuppressor


def test_what_is_set_last_stays() -> None:
    kept: BoundedDict[str, int] = BoundedDict(2)
    kept["a"] = kept["b"] = 1
    kept["a"] = 2
    kept["c"] = 3
    assert dict(kept) == {"a": 2, "c": 3}


def test_the_same_is_said_again_after_a_while() -> None:
    said = RepeatSuppressor(60.0)
    times = [("a", 0.0), ("b", 1.0), ("a", 59.0), ("a", 60.0), ("a", 61.0)]
    assert [said.is_due(what, now=now) for what, now in times] == [True, True, False, True, False]


def test_what_was_taken_back_is_said_at_once_when_it_holds_again() -> None:
    said = RepeatSuppressor(60.0)
    assert not said.take_back()
    assert said.is_due(now=0.0)
    assert said.take_back()
    assert said.is_due(now=1.0)
