from svcmesh.lib.phrases import join_truncated


def test_long_list_is_truncated_with_a_count_of_the_rest() -> None:
    assert join_truncated(["a", "b"], 2) == "a, b"
    assert join_truncated(["a", "b", "c", "d"], 2) == "a, b and 2 more"
    assert join_truncated(["a"], 2, count=9, separator="; ") == "a and 8 more"
