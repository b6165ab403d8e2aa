"""Tables in a pipe and on a terminal."""

import click
import pytest

from cli.tables import print_table

HEADER = ("Node", "Status", "Note")
ROWS = [("web-1", "alive", "x"), ("db\x1b[2J", "failed", "left")]
PLAIN = "Node    Status  Note\nweb-1   alive   x\ndb?[2J  failed  left\n"


def test_terminal_gets_colored_statuses_in_the_same_columns(capfd, monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    print_table(HEADER, ROWS)
    printed = capfd.readouterr().out
    assert "\x1b[32malive\x1b[0m" in printed
    assert click.unstyle(printed) == PLAIN


@pytest.mark.parametrize(
    ("is_terminal", "variable", "value"),
    [(False, "TERM", "xterm"), (True, "TERM", "dumb"), (True, "NO_COLOR", "1")],
)
def test_pipes_and_terminals_without_color_get_plain_columns(
    capfd, monkeypatch, is_terminal, variable, value
):
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    monkeypatch.setenv(variable, value)
    print_table(HEADER, ROWS)
    assert capfd.readouterr().out == PLAIN
