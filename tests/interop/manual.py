"""Read the examples in docs/, so that tests run what the manual shows."""

import re
from pathlib import Path
from textwrap import dedent

PAGE = Path(__file__).parents[2] / "docs" / "integrations.md"
FENCED = re.compile(r"^ *```(\w+)\n(.*?)^ *```", re.DOTALL | re.MULTILINE)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*\n)", re.MULTILINE)


def snippets(heading: str, address: str, page: Path = PAGE) -> list[str]:
    """Return a section's code blocks, with the agent at `address`.

    A console block is reduced to its commands, without prompts or output.
    """
    section = page.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found = [
        "".join(COMMAND.findall(dedent(block))) if language == "console" else dedent(block)
        for language, block in FENCED.findall(section)
    ]
    assert found, heading
    return [block.replace("127.0.0.1", address) for block in found]


def snippet(heading: str, address: str) -> str:
    """Return a section's first code block."""
    return snippets(heading, address)[0]
