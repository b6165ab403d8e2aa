from svcmesh.lib.phrases import first_of


def test_long_list_is_truncated_with_a_count_of_the_rest() -> None:
    assert first_of(["a", "b"], 2) == "a, b"
    assert first_of(["a", "b", "c", "d"], 2) == "a, b and 2 more"
    assert first_of(["a"], 2, count=9, joint="; ") == "a and 8 more"
