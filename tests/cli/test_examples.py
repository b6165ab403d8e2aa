import re
import shlex

import click
import pytest

from cli.examples import EXAMPLES, example_of
from cli.reference import reference, walk
from cli.root import ROOT

COMMANDS = dict(walk(ROOT, "svcmesh"))


@pytest.mark.parametrize("name", EXAMPLES)
def test_example_runs_its_own_command_with_valid_flags(name: str) -> None:
    path = f"svcmesh {name}"
    lines = re.findall(r"^\$ (.*)", example_of(path), re.MULTILINE)
    assert lines
    for line in lines:
        assert line.startswith(path)
        COMMANDS[path].make_context(path, shlex.split(line.removeprefix(path)))


@pytest.mark.parametrize("program", ["svcmesh", "consul"])
def test_help_shows_the_example_before_the_flags(program: str) -> None:
    command = COMMANDS["svcmesh kv get"]
    text = command.get_help(click.Context(command, info_name=f"{program} kv get"))
    example = "\nExample\n\n  $ svcmesh kv get app/db/host\n  db.service.consul\n"
    assert example in text.partition("HTTP API Options")[0]


def test_reference_shows_the_example_in_a_console_block() -> None:
    assert "```console\n$ svcmesh kv get app/db/host\ndb.service.consul\n" in reference()
