"""Read the examples in docs/, so that tests run what the manual shows."""

import re
from pathlib import Path
from textwrap import dedent

PAGES = {page.name: page for page in Path(__file__).parents[2].glob("docs/*/*.md")}
PAGE = PAGES["integrations.md"]
FENCED = re.compile(r"^ *```(\w+)\n(.*?)^ *```", re.DOTALL | re.MULTILINE)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*\n)", re.MULTILINE)


def snippets(heading: str, address: str, page: Path = PAGE) -> list[str]:
    """Return a section's code blocks, with the agent at `address`.

    A console block is reduced to its commands, without prompts or output.
    """
    section = page.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found = _blocks(section)
    assert found, heading
    return [one.replace("127.0.0.1", address) for one in found]


def snippet(heading: str, address: str) -> str:
    """Return a section's first code block."""
    return snippets(heading, address)[0]


def block(page: str, text: str) -> str:
    """Return the first code block that contains `text`, from a page such as `acl.md`."""
    found = [one for one in _blocks(PAGES[page].read_text()) if text in one]
    assert found, f"{page} has no code block with {text}"
    return found[0]


def quoted(page: str, command: str) -> str:
    """Return `command`, after checking that the page still shows it."""
    assert command in " ".join(PAGES[page].read_text().split()), f"{page}: {command}"
    return command


def _blocks(text: str) -> list[str]:
    return [
        "".join(COMMAND.findall(dedent(code))) if language == "console" else dedent(code)
        for language, code in FENCED.findall(text)
    ]
