"""Pieces of sentences for people."""

from collections.abc import Sequence
from unicodedata import category


def first_of(
    names: Sequence[str], most: int, *, count: int | None = None, joint: str = ", "
) -> str:
    """At most so many of these, and how many more there are, of `count` in all."""
    more = (len(names) if count is None else count) - len(names[:most])
    return joint.join(names[:most]) + (f" and {more} more" if more else "")


def counted(count: int, what: str) -> str:
    """`1 node`, `2 nodes`."""
    return f"{count} {what}{'' if count == 1 else 's'}"


def harmless(text: str, *, keep: str = "\n\t") -> str:
    """`text` with a `?` for control codes and all else that cannot be seen, but for `keep`."""
    if text.isprintable():
        return text
    # Spaces of other widths are no harm: a French colon has one before it.
    return "".join(c if c.isprintable() or c in keep or category(c) == "Zs" else "?" for c in text)
