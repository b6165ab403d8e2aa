"""Reduces a health check's output to one line.

The request line of an HTTP check is dropped, and a JSON body is reduced to its unhealthy
components. The health formats of Spring Boot, ASP.NET, MicroProfile and the IETF draft
(application/health+json) are supported. All of them nest components that have a status.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final

from svcmesh.lib.loop.bounded_dict import bounded_cache
from svcmesh.lib.phrases import join_truncated

SUMMARY_CHARS_MAX: Final = 300
PART_CHARS: Final = 150
"""A summary of several unhealthy components can be this long for each of them."""
_DEPTH_MAX: Final = 8
_PARTS_MAX: Final = 5

_REQUEST_LINE: Final = re.compile(r"^HTTP \w+ \S+: ")
_MARKUP: Final = re.compile(r"<(?:!doctype|html|head|\?xml).*", re.IGNORECASE | re.DOTALL)
"""Matches an HTML or XML body, such as a proxy's error page, which adds nothing to the status."""
_EXCEPTION: Final = re.compile(
    r"(?:nested exception is )?(?<![\w.])(?:[a-z]\w*\.)+(?!UnknownHost)\w*(?:Exception|Error): "
)
"""Matches a qualified exception class, unless only its name explains the message that follows."""
_CLAUSE_END: Final = re.compile(r"\n|; ")
_SPACE: Final = re.compile(r"\s+")
_HEALTHY_STATUSES: Final = frozenset(
    {"up", "ok", "pass", "passing", "passed", "healthy", "success", "green"}
)
_MESSAGE_FIELDS: Final = (
    "error",
    "message",
    "description",
    "output",
    "reason",
    "exception",
    "detail",
)
"""JSON fields that hold an error message, in order of preference."""
_DETAIL_FIELDS: Final = ("details", "data")
"""Nested objects to search for a message if the component itself has none."""
_COMPONENT_FIELDS: Final = ("components", "checks", "results", "entries", "details")
_TRUNCATED_MESSAGE: Final = re.compile(
    rf'"(?:{"|".join(_MESSAGE_FIELDS)})"\s*:\s*"((?:[^"\\]|\\.)+)', re.IGNORECASE
)
"""Finds a message in truncated JSON. Agents store only the first few kilobytes of output."""

_VARYING: Final = re.compile(r"\b(?=[a-f]*\d)[0-9a-f]+(?:[:.-]+[0-9a-f]+)*\b|\d+", re.IGNORECASE)


@bounded_cache(1024)
def summarize_output(output: str) -> str:
    """Return a one-line summary of a check's output, or an empty string if there is none."""
    text = _REQUEST_LINE.sub("", output.strip()).replace(" Output: ", ": ", 1)
    head, brace, body = text.partition("{")
    if brace and (parts := _json_parts(brace + body)):
        summary = _fit(parts, max(SUMMARY_CHARS_MAX, PART_CHARS * len(parts[:_PARTS_MAX])))
        head = _shorten(_clean(head), PART_CHARS)
        return f"{head}: {summary}" if head else summary
    text = _MARKUP.sub("", text)
    if len(whole := _clean(text)) <= SUMMARY_CHARS_MAX:
        return whole
    return _fit(_CLAUSE_END.split(_EXCEPTION.sub("", text)), SUMMARY_CHARS_MAX)


def _clean(text: str) -> str:
    return _SPACE.sub(" ", _EXCEPTION.sub("", _MARKUP.sub("", text))).strip(": ")


def _shorten(text: str, chars_max: int) -> str:
    return text if len(text) <= chars_max else f"{text[: chars_max - 1]}…"


def _fit(parts: list[str], chars_max: int) -> str:
    """Join up to `_PARTS_MAX` distinct `parts` into at most `chars_max` characters.

    The longest are shortened, so that each part remains visible.
    """
    parts = list(dict.fromkeys(filter(None, map(_clean, parts))))
    shown = parts[:_PARTS_MAX]
    blank = join_truncated([""] * len(parts), _PARTS_MAX, separator="; ")
    left = chars_max - len(blank)
    for done, position in enumerate(sorted(range(len(shown)), key=lambda at: len(shown[at]))):
        shown[position] = _shorten(shown[position], left // (len(shown) - done))
        left -= len(shown[position])
    return join_truncated(shown, _PARTS_MAX, count=len(parts), separator="; ")


@bounded_cache(2048)
def normalize_cause(text: str) -> str:
    """Lowercase a failure message and mask its numbers, addresses and hexadecimal IDs.

    Messages that differ only in such details then compare equal.
    """
    return _VARYING.sub("#", text.lower())


def _json_parts(text: str) -> list[str]:
    try:
        value, _ = json.JSONDecoder().raw_decode(text)
    except ValueError, RecursionError:
        return [message.replace('\\"', '"') for message in _TRUNCATED_MESSAGE.findall(text)]
    return list(_unhealthy_components(value, "", _DEPTH_MAX))


def _unhealthy_components(part: Any, name: str, depth: int) -> Iterator[str]:  # noqa: ANN401 -- arbitrary JSON
    """Yield `name: message` for each innermost unhealthy component of a health response."""
    if not isinstance(part, dict) or not depth or _is_healthy(part):
        return
    inner = [
        line
        for key in _COMPONENT_FIELDS
        for line in _unhealthy_children(_field(part, key), depth - 1)
    ]
    if inner:
        yield from inner
        return
    message = _error_message(part)
    if message or name:
        yield ": ".join(filter(None, (name, message or str(_status(part)))))


def _unhealthy_children(parts: Any, depth: int) -> Iterator[str]:  # noqa: ANN401 -- arbitrary JSON
    match parts:
        case dict():
            named = [(str(name), part) for name, part in parts.items()]
        case list():
            named = [(str(_field(part, "name") or ""), part) for part in parts]
        case _:
            return
    for name, part in named:
        for component in part if isinstance(part, list) else (part,):
            if isinstance(component, dict) and _status(component) is not None:
                yield from _unhealthy_components(component, name, depth)


def _is_healthy(part: dict[str, Any]) -> bool:
    return str(_status(part)).lower() in _HEALTHY_STATUSES


def _status(part: dict[str, Any]) -> object:
    return _field(part, "status")


def _field(part: Any, name: str) -> object:  # noqa: ANN401 -- arbitrary JSON
    """Return the JSON field `name` (given in lowercase), matched case-insensitively, or None."""
    if not isinstance(part, dict):
        return None
    return next((value for key, value in part.items() if str(key).lower() == name), None)


def _error_message(part: dict[str, Any]) -> str:
    for place in (part, *(_field(part, name) for name in _DETAIL_FIELDS)):
        for name in _MESSAGE_FIELDS:
            value = _field(place, name)
            if isinstance(value, dict):
                value = _field(value, "message")
            if isinstance(value, str) and value.strip():
                return value.strip()
    return ""
