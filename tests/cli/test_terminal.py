"""Wrapping and coloring of terminal output."""

import pytest

from cli.terminal import Line, render, split_steps
from svcmesh.acl.agent_tokens import REPAIR_WITHOUT_DOWNTIME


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


@pytest.mark.parametrize(
    ("advice", "lines"),
    [
        ("Start the agent. If it is gone, remove it.", None),
        (
            "Join again. (1) Rename a.hcl, e.g. to b. (2) Run `init`. It is then back.",
            ["Join again.", "(1) Rename a.hcl, e.g. to b.", "(2) Run `init`.", "It is then back."],
        ),
    ],
)
def test_only_advice_with_numbered_steps_is_split_into_lines(advice, lines):
    assert split_steps(advice) == (lines or [advice])


def test_advice_for_a_deleted_agent_token_has_at_most_one_command_on_a_line():
    assert max(line.count("`svcmesh ") for line in split_steps(REPAIR_WITHOUT_DOWNTIME)) == 1
