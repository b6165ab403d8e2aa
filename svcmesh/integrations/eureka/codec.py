"""Eureka's JSON and XML encodings. The XML form is derived from the JSON form. No I/O.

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
"""The nesting limit for client input, which is encoded again for every client."""

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9._-]*")
_NO_CHARACTERS: Final = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Characters that XML does not allow, even when escaped."""
_LOWERED: Final = {"overriddenStatus": "overriddenstatus"}
"""Fields that have a different name in XML."""


def xml_bytes(name: str, value: object) -> bytes:
    """Encode `value` as an XML document with the root element `name`."""
    return "".join(_element(name, value)).encode()


def _element(name: str, value: object) -> Iterator[str]:
    if isinstance(value, list):
        for one in value:
            yield from _element(name, one)
        return
    if not _NAME.fullmatch(name):
        # This metadata key is not a valid element name, so it appears only in JSON.
        return
    name = _LOWERED.get(name, name)
    if not isinstance(value, Mapping):
        yield f"<{name}>{_text(value)}</{name}>"
        return
    attributes = "".join(
        f" {key[1:]}={quoteattr(_plain(inner))}"
        for key, inner in value.items()
        if key[:1] == "@" and _NAME.fullmatch(key[1:])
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
        # A DOCTYPE can define nested entities that exhaust memory.
        raise ConfigError("XML with a DOCTYPE is not allowed")


def read_json_untrusted(body: bytes) -> object:
    """Parse JSON. Raise ConfigError if it is invalid or nested too deeply."""
    try:
        value = orjson.loads(body)
    except ValueError as error:
        raise ConfigError(f"invalid JSON: {error}") from error
    _check_depth(value, DEPTH_MAX)
    return value


def _check_depth(value: object, depth: int) -> None:
    if not depth:
        raise ConfigError(f"JSON is nested more than {DEPTH_MAX} levels deep")
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    for one in inner:
        _check_depth(one, depth - 1)


def read_xml_untrusted(body: bytes) -> Json:
    """Parse an XML document into its JSON form, keyed by the root element's name.

    Raises:
        ConfigError: The document is invalid, is nested too deeply, or has a DOCTYPE.
    """
    parser = XMLParser(target=_Tree())  # noqa: S314  # _Tree rejects entity definitions
    try:
        parser.feed(body)
        root = parser.close()
    except (ParseError, ValueError, LookupError) as error:
        raise ConfigError(f"invalid XML: {error}") from error
    return {root.tag: _value(root, DEPTH_MAX)}


def _value(element: Any, depth: int) -> object:  # noqa: ANN401  # whatever the parser makes
    if not depth:
        raise ConfigError(f"XML is nested more than {DEPTH_MAX} levels deep")
    attributes = {f"@{key}": value for key, value in element.attrib.items()}
    if len(element):
        return attributes | {child.tag: _value(child, depth - 1) for child in element}
    text = (element.text or "").strip()
    if not attributes:
        return text
    return attributes | {"$": text} if text else attributes
