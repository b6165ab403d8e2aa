"""Generates man pages from the CLI help: `python packaging/manpages.py DIRECTORY`."""

import inspect
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import click
from svcmesh_cli.examples import example_of
from svcmesh_cli.flags import GoCommand
from svcmesh_cli.manual import PAGE
from svcmesh_cli.reference import subcommands, walk
from svcmesh_cli.root import ROOT

from svcmesh import __version__

OPENING = """\
svcmesh provides service discovery and health checking. An agent runs on every host. The other
commands query an agent, by default the one on the local host.

.SH FILES
.TP
.I /etc/svcmesh.d
The agent's configuration: every file that ends in .hcl or .json.
.TP
.I /var/lib/svcmesh
The agent's data directory.
.TP
.I /usr/share/doc/svcmesh
The manual. Start with docs/operate/deployment.md.
.TP
.I /usr/share/doc/svcmesh/CHANGELOG.md
The release notes, with the steps to take before and after each upgrade."""


def roff(text: str) -> str:
    """Escape backslashes, hyphens and leading control characters for roff."""
    escaped = text.replace("\\", r"\e").replace("-", r"\-")
    return re.sub(r"^([.'])", r"\\&\1", escaped, flags=re.MULTILINE)


def paragraphs(text: str) -> str:
    text = PAGE.sub("/usr/share/doc/svcmesh/docs/", inspect.cleandoc(text))
    return "\n.PP\n".join(roff(part) for part in text.split("\n\n"))


def options(command: GoCommand) -> Iterator[str]:
    for section, section_flags in command.sections().items():
        yield f".SS {section}"
        for flag in section_flags:
            value = "" if flag.kind == "bool" else rf"=\fI{roff(flag.placeholder)}\fR"
            names = ", ".join(rf"\fB{roff(f'-{name}')}\fR{value}" for name in flag.names)
            yield f".TP\n{names}\n{roff(flag.help or '')}"


def describe(command: click.Command, path: str) -> Iterator[str]:
    """Yield the roff sections for a command, or for all subcommands of a group."""
    for name, leaf in walk(command, path):
        yield f".SH {roff(name.upper())}\n.B {roff(name)}"
        yield f"[options] {roff(leaf.arguments.usage)}\n.PP"
        yield paragraphs(leaf.help or "")
        if example := example_of(name):
            yield f".SS Example\n.nf\n{roff(example)}\n.fi"
        yield from options(leaf)


def page(name: str, summary: str, body: str) -> str:
    title = f'.TH {name.upper()} 1 "" "svcmesh {__version__}" "svcmesh"'
    return f"{title}\n.SH NAME\n{roff(name)} \\- {roff(summary)}\n{body}\n"


def main(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name, command in subcommands(ROOT):
        entry = ROOT.entries[name]
        body = "\n".join(
            [*describe(command, f"svcmesh {name}"), ".SH SEE ALSO", r"\fBsvcmesh\fR(1)"]
        )
        (directory / f"svcmesh-{name}.1").write_text(page(f"svcmesh-{name}", entry.summary, body))
    listed = []
    for title, names in ROOT.sections.items():
        listed.append(f".SS {title}")
        for name in names:
            summary = ROOT.entries[name].summary
            listed.append(f".TP\n\\fBsvcmesh\\-{roff(name)}\\fR(1)\n{roff(summary)}")
    body = "\n".join([".SH DESCRIPTION", OPENING, ".SH COMMANDS", *listed])
    (directory / "svcmesh.1").write_text(page("svcmesh", "service discovery by gossip", body))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
