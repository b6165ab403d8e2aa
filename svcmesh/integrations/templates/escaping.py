"""Escapes text from the catalog, so that a registration cannot add directives to a rendered file.

Line breaks are escaped before a template gets the text, and not when it prints it. The result is
therefore safe after any concatenation or filter, and multi-line KV values are not affected.
"""

import json
import re
from collections.abc import Mapping
from typing import Any, Final

_UNSAFE: Final = re.compile(r"[^A-Za-z0-9.:-]")
_LINE_BREAK: Final = re.compile("[\n\r\v\f\x1c-\x1e\x85\u2028\u2029]")
"""The characters at which `str.splitlines` splits. YAML and JavaScript also use some rare ones."""


class _EscapedText(str):
    """Text whose line breaks have been escaped."""

    __slots__ = ("original",)
    original: str


def single_line(text: str) -> str:
    """Escape the line breaks in `text` as `safe_name` does. `raw` restores them."""
    if not _LINE_BREAK.search(text):
        return text
    escaped = _EscapedText(_LINE_BREAK.sub(_escape, text))
    escaped.original = text
    return escaped


def single_line_values(meta: Mapping[str, str]) -> dict[str, str]:
    return {single_line(key): single_line(value) for key, value in meta.items()}


def raw(value: Any) -> Any:  # noqa: ANN401 -- a template can pass any value to a filter
    """Return the original of a text from `single_line`, also inside lists and mappings."""
    match value:
        case _EscapedText():
            return value.original
        case list() | tuple():
            return [*map(raw, value)]
        case dict():
            return {raw(key): raw(item) for key, item in value.items()}
        case _:
            return value


def raw_json(value: object, **options: Any) -> str:  # noqa: ANN401 -- those of `json.dumps`
    """Encode the original texts in `value` as JSON, which has its own escapes."""
    return json.dumps(raw(value), **options)


def safe_name(text: object) -> str:
    """Escape the characters of `text` that could be special in a configuration file.

    Each becomes `_HEX_`, so distinct names stay distinct.
    """
    return _UNSAFE.sub(_escape, str(text.original if isinstance(text, _EscapedText) else text))


def _escape(character: re.Match[str]) -> str:
    return f"_{ord(character[0]):x}_"
