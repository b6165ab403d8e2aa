import pytest

from svcmesh.lib.prefixes import common_prefix


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        (["app/a"], "app/a"),
        (["app/b", "app", "app/a"], "app"),
        (["app/ab", "apple", "app/ac"], "app"),
        (["a", "b"], ""),
        (["a", ""], ""),
    ],
)
def test_common_prefix_is_the_longest_start_of_all_texts(texts, expected):
    assert common_prefix(texts) == expected
