"""The common prefix of texts, for which Python 3.15 deprecates `os.path.commonprefix`."""

from collections.abc import Collection


def common_prefix(texts: Collection[str]) -> str:
    """Return the longest text with which all `texts` begin. There must be at least one."""
    first, last = min(texts), max(texts)
    for position, character in enumerate(first):
        if character != last[position]:
            return first[:position]
    return first
