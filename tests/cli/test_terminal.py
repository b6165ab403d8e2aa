"""Wrapping and coloring of terminal output."""

import pytest

from cli.terminal import Line, render


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("one two three four", ["> one two", "  three four"]),
        ("see http://example.com/a", ["> see", "  http://example.com/a"]),
        ("x" * 12, ["> xxxxxxxxxx", "  xx"]),
        ("接続が拒否されました", ["> 接続が拒否", "  されました"]),
    ],
)
def test_long_text_wraps_with_a_hanging_indent(text: str, expected: list[str]) -> None:
    assert render(Line(text, "> "), columns=12, has_color=False).splitlines() == expected


def test_only_the_margin_is_colored_and_text_cannot_add_control_codes() -> None:
    line = Line("a\x1b[2J\nb", "> ", "red")
    assert render(line, columns=None, has_color=True) == "\x1b[31m\x1b[1m> \x1b[0ma?[2J?b"
    assert render(line, columns=None, has_color=False) == "> a?[2J?b"
