"""Eureka's two forms, JSON and XML, of which the second is made from the first. No I/O.

| JSON | XML |
| --- | --- |
| `"port": {"$": 80, "@enabled": "true"}` | `<port enabled="true">80</port>` |
| `"instance": [{...}, {...}]` | `<instance>...</instance><instance>...</instance>` |
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final
from xml.etree.ElementTree import ParseError, TreeBuilder, XMLParser
from xml.sax.saxutils import escape, quoteattr

import orjson

from svcmesh.errors import ConfigError

Json = dict[str, Any]

DEPTH_MAX: Final = 16
"""How deep values may lie inside each other: they are written again for every client."""

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9._-]*")
_NO_CHARACTERS: Final = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""What no XML document may contain, escaped or not."""
_LOWERED: Final = {"overriddenStatus": "overriddenstatus"}
"""Fields that are called otherwise in XML."""


def xml_bytes(name: str, value: object) -> bytes:
    """Write a value as a document whose root has this name."""
    return "".join(_element(name, value)).encode()


def _element(name: str, value: object) -> Iterator[str]:
    if isinstance(value, list):
        for one in value:
            yield from _element(name, one)
        return
    if not _NAME.fullmatch(name):
        # A key of metadata that cannot be an element; who needs it asks for JSON.
        return
    name = _LOWERED.get(name, name)
    if not isinstance(value, Mapping):
        yield f"<{name}>{_text(value)}</{name}>"
        return
    attributes = "".join(
        f" {key[1:]}={quoteattr(_plain(inner))}" for key, inner in value.items() if key[:1] == "@"
    )
    yield f"<{name}{attributes}>"
    for key, inner in value.items():
        if key == "$":
            yield _text(inner)
        elif key[:1] != "@":
            yield from _element(key, inner)
    yield f"</{name}>"


def _plain(value: object) -> str:
    return _NO_CHARACTERS.sub("\ufffd", str(value))


def _text(value: object) -> str:
    return escape(_plain(value))


class _Tree(TreeBuilder):
    def doctype(self, *_: object) -> None:
        # Entities are defined there, and made of each other they fill any memory.
        raise ConfigError("XML with a DOCTYPE is not taken")


def read_json_untrusted(body: bytes) -> object:
    """Read JSON.

    Raises:
        ConfigError: It is none, or has too many values inside each other.
    """
    try:
        value = orjson.loads(body)
    except ValueError as error:
        raise ConfigError(f"no JSON: {error}") from error
    _check_depth(value, DEPTH_MAX)
    return value


def _check_depth(value: object, depth: int) -> None:
    if not depth:
        raise ConfigError(f"JSON with more than {DEPTH_MAX} values inside each other")
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    for one in inner:
        _check_depth(one, depth - 1)


def read_xml_untrusted(body: bytes) -> Json:
    """Read a document as the JSON that has the same in it, by the name of its root.

    Raises:
        ConfigError: It is none, or has a DOCTYPE.
    """
    parser = XMLParser(target=_Tree())  # noqa: S314  # without entities there is nothing to fear
    try:
        parser.feed(body)
        root = parser.close()
    except (ParseError, ValueError, LookupError) as error:
        raise ConfigError(f"no XML: {error}") from error
    return {root.tag: _value(root, DEPTH_MAX)}


def _value(element: Any, depth: int) -> object:  # noqa: ANN401  # whatever the parser makes
    if not depth:
        raise ConfigError(f"XML with more than {DEPTH_MAX} elements inside each other")
    attributes = {f"@{key}": value for key, value in element.attrib.items()}
    if len(element):
        return attributes | {child.tag: _value(child, depth - 1) for child in element}
    text = (element.text or "").strip()
    if not attributes:
        return text
    return attributes | {"$": text} if text else attributes
