"""Helpers that format lists, counts and untrusted text for messages."""

from collections.abc import Sequence
from unicodedata import category


def join_truncated(
    names: Sequence[str], most: int, *, count: int | None = None, separator: str = ", "
) -> str:
    """Join the first `most` names, and append "and N more" if any were omitted.

    `count` is the total number of items, if `names` holds only some of them.
    """
    more = (len(names) if count is None else count) - len(names[:most])
    return separator.join(names[:most]) + (f" and {more} more" if more else "")


def shorten(text: str, most: int = 200) -> str:
    """Cut untrusted text to `most` characters for an error message, and mark the cut."""
    return text if len(text) <= most else f"{text[:most]}..."


def format_count(count: int, noun: str) -> str:
    """Format a count with its noun in singular or plural: `1 node`, `2 nodes`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def replace_unprintable(text: str, *, keep: str = "\n\t") -> str:
    """Replace unprintable characters, such as control codes, with `?`.

    Unicode spaces and the characters in `keep` are not replaced.
    """
    if text.isprintable():
        return text
    # Keep Unicode spaces, which occur in ordinary text, such as before a colon in French.
    return "".join(c if c.isprintable() or c in keep or category(c) == "Zs" else "?" for c in text)


def format_span(seconds: float) -> str:
    """Format a duration in the largest unit that fits twice, or in seconds: `90 s`, `14 min`."""
    for unit_s, unit in ((86400, "d"), (3600, "h"), (60, "min")):
        if seconds >= 2 * unit_s:
            return f"{seconds // unit_s:.0f} {unit}"
    return f"{seconds:.0f} s"
