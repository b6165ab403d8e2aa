"""Find the commands in a console block, so that the copy button leaves out prompts and output."""

import re
import shlex

PROMPT = "$ "


def commands(block: str) -> str:
    """Return the commands of `block`, or all of it if it has no prompt."""
    found: list[str] = []
    for line in block.splitlines():
        if found and is_unfinished(found[-1]):
            found[-1] += f"\n{line}"
        elif line.startswith(PROMPT):
            found.append(line.removeprefix(PROMPT))
    return "\n".join(found) or block


def is_unfinished(command: str) -> bool:
    """Return True if a shell would read another line after `command`."""
    if here_document := re.search(r"(?<!<)<<'?(\w+)", command):
        return not command.endswith(f"\n{here_document[1]}")
    try:
        return shlex.split(command, comments=True)[-1:] == ["|"]
    except ValueError:  # An open quotation, or a backslash at the end.
        return True
