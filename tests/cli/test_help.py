"""Tests for the layout of `-help`, and for the response to an unknown command."""

import re

import click
import pytest

from cli.commands.agent import _SECTIONS, agent
from cli.reference import walk
from cli.root import ROOT
from tests.cli.conftest import Run


def flags_in(text: str) -> list[str]:
    return re.findall(r"^  -([a-z][\w-]*)(?:=<|$|  )", text, re.MULTILINE)


def test_main_help_describes_the_program_and_starts_with_everyday_commands(run: Run) -> None:
    introduction, _, listing = run("-help").out.partition("Available commands are:")
    assert "service discovery" in introduction
    assert "svcmesh agent -dev" in introduction
    names = re.findall(r"^    ([a-z-]+)  ", listing, re.MULTILINE)
    assert names[:6] == ["agent", "init", "join", "members", "services", "doctor"]
    assert sorted(names) == sorted(ROOT.entries)
    assert "\n\n  Security\n    join-token" in listing
    assert "svcmesh -autocomplete-install" in listing


def test_own_flags_precede_a_short_list_of_shared_flags(run: Run) -> None:
    own, _, shared = run("maint", "-help").out.partition("HTTP API Options")
    assert own.index("$ svcmesh maint") < own.index("Command Options")
    assert flags_in(own)[:2] == ["enable", "disable"]
    assert flags_in(shared)[:2] == ["http-addr", "token"]
    assert len(shared.splitlines()) < 15


def test_help_lists_each_visible_flag_once() -> None:
    for path, command in walk(ROOT, "svcmesh"):
        text = command.get_help(click.Context(command, info_name=path))
        visible = [name for flag in command.flags if flag.section for name in flag.names]
        assert sorted(flags_in(text)) == sorted(visible), path


def test_agent_help_groups_its_flags_with_the_main_ones_first(run: Run) -> None:
    text = run("agent", "-help").out
    assert flags_in(text)[:4] == ["dev", "config-file", "config-dir", "data-dir"]
    section = text.partition("\nDNS Options\n")[2].partition(" Options\n")[0]
    assert flags_in(section) == ["domain", "alt-domain", "recursor"]


def test_sections_of_the_agent_help_name_only_existing_flags() -> None:
    assert set(" ".join(_SECTIONS.values()).split()) <= {flag.names[0] for flag in agent.flags}


@pytest.mark.parametrize(
    ("line", "status", "first"),
    [
        ("bogus", 127, "svcmesh has no command bogus"),
        ("status", 127, "svcmesh has no command status. Did you mean `svcmesh doctor`?"),
        ("-token=x info", 127, "svcmesh has no flag -token. Put flags after the command's name."),
        ("catalog bogus", 1, "svcmesh catalog has no command bogus"),
        (
            "services list",
            1,
            "svcmesh services has no command list. Did you mean `svcmesh catalog services`?",
        ),
    ],
)
def test_unknown_command_gets_a_short_error(run: Run, line: str, status: int, first: str) -> None:
    result = run(*line.split())
    lines = result.err.splitlines()
    assert (result.status, result.out, lines[0], len(lines)) == (status, "", first, 4)
