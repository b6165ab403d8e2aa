from svcmesh.lib.phrases import first_of


def test_a_long_list_is_cut_and_says_how_many_more_there_are() -> None:
    assert first_of(["a", "b"], 2) == "a, b"
    assert first_of(["a", "b", "c", "d"], 2) == "a, b and 2 more"
    assert first_of(["a"], 2, count=9, joint="; ") == "a and 8 more"
