"""Reduces a health check's output to one line.

The request line of an HTTP check is dropped, and a JSON body is reduced to its unhealthy
components. The health formats of Spring Boot, ASP.NET, MicroProfile and the IETF draft
(application/health+json) are supported. All of them nest components that have a status.
"""

import json
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from svcmesh.lib.phrases import join_truncated

SUMMARY_CHARS_MAX: Final = 300
_DEPTH_MAX: Final = 8
_PARTS_MAX: Final = 5

_REQUEST_LINE: Final = re.compile(r"^HTTP \w+ \S+: ")
_MARKUP: Final = re.compile(r"<(?:!doctype|html|head|\?xml).*", re.IGNORECASE)
"""Matches an HTML or XML body, such as a proxy's error page, which adds nothing to the status."""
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


@lru_cache(1024)
def summarize_output(output: str) -> str:
    """Return a one-line summary of a check's output, or an empty string if there is none."""
    text = _REQUEST_LINE.sub("", output.strip()).replace(" Output: ", ": ", 1)
    json_start = text.find("{")
    if json_start >= 0:
        summary = _summarize_json(text[json_start:])
        head = text[:json_start].rstrip(": \n")
        text = ": ".join(filter(None, (head, summary))) if summary else text
    text = _MARKUP.sub("", _SPACE.sub(" ", text)).strip(": ")
    return text if len(text) <= SUMMARY_CHARS_MAX else f"{text[: SUMMARY_CHARS_MAX - 1]}…"


@lru_cache(2048)
def normalize_cause(text: str) -> str:
    """Lowercase the text and mask numbers and addresses, so that equivalent causes are equal."""
    return _VARYING.sub("#", text.lower())


def _summarize_json(text: str) -> str:
    try:
        value, _ = json.JSONDecoder().raw_decode(text)
    except (ValueError, RecursionError):
        found = _TRUNCATED_MESSAGE.search(text)
        return "" if found is None else found[1].replace('\\"', '"')
    parts = list(dict.fromkeys(_unhealthy_components(value, "", _DEPTH_MAX)))
    return join_truncated(parts, _PARTS_MAX, separator="; ")


def _unhealthy_components(part: Any, name: str, depth: int) -> Iterator[str]:  # noqa: ANN401 -- arbitrary JSON
    """Yield `name: message` for each innermost unhealthy component of a health response."""
    if not isinstance(part, dict) or not depth or _is_healthy(part):
        return
    inner = [
        line for key in _COMPONENT_FIELDS for line in _unhealthy_children(part.get(key), depth - 1)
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
