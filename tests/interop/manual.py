"""What the manual tells people to write, for tests that do so."""

import re
from pathlib import Path
from textwrap import dedent

PAGE = Path(__file__).parents[2] / "docs" / "integrations.md"


def snippets(heading: str, address: str) -> list[str]:
    """The blocks of a section, with the agent at another address."""
    section = PAGE.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found = re.findall(r"(?:^ {4}.*\n?)+", section, re.MULTILINE)
    assert found, heading
    return [dedent(block).replace("127.0.0.1", address) for block in found]


def snippet(heading: str, address: str) -> str:
    """The first of them."""
    return snippets(heading, address)[0]
