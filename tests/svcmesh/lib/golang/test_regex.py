"""Regular expression errors match those of Consul 1.8.7 for the same patterns."""

import pytest

from svcmesh.lib.golang.regex import compile_go_regex


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("(", "missing closing ): `(`"),
        ("*", "missing argument to repetition operator: `*`"),
        ("[a", "missing closing ]: `[a`"),
        ("a{2,1}", "invalid repeat count: `{2,1}`"),
        ("(?P<n", "invalid named capture: `(?P<n`"),
        ("a\\", "trailing backslash at end of expression: ``"),
        (")", "unexpected ): `)`"),
        ("[z-a]", "invalid character class range: `z-a`"),
    ],
)
def test_invalid_pattern_is_rejected_with_go_message(text: str, complaint: str) -> None:
    with pytest.raises(ValueError, match="error parsing regexp") as raised:
        compile_go_regex(text)
    assert str(raised.value) == f"error parsing regexp: {complaint}"


def test_pattern_matches_anywhere_in_the_text() -> None:
    assert compile_go_regex("fail.*")("has failed")
