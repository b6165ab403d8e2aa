"""Helpers that format lists, counts and untrusted text for messages."""

from collections.abc import Sequence
from unicodedata import category


def first_of(
    names: Sequence[str], most: int, *, count: int | None = None, joint: str = ", "
) -> str:
    """Join the first `most` names, and append "and N more" if any were omitted.

    `count` is the total number of items, if `names` holds only some of them.
    """
    more = (len(names) if count is None else count) - len(names[:most])
    return joint.join(names[:most]) + (f" and {more} more" if more else "")


def counted(count: int, what: str) -> str:
    """Format a count with its noun in singular or plural: `1 node`, `2 nodes`."""
    return f"{count} {what}{'' if count == 1 else 's'}"


def harmless(text: str, *, keep: str = "\n\t") -> str:
    """Replace unprintable characters, such as control codes, with `?`, except those in `keep`."""
    if text.isprintable():
        return text
    # Keep Unicode spaces, which occur in ordinary text, such as before a colon in French.
    return "".join(c if c.isprintable() or c in keep or category(c) == "Zs" else "?" for c in text)
