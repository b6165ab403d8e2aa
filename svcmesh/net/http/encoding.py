"""How answers are written: JSON as Consul's, errors as lines of plain text."""

import json
import re
import zlib
from collections.abc import Callable
from typing import Final

import orjson

from svcmesh.errors import SvcmeshError
from svcmesh.net.http.messages import ApiError, Response

COMPRESS_BYTES_MIN: Final = 1024
"""Smaller bodies gain nothing from compression."""
COPY_BYTES_MAX: Final = 64 * 1024
GZIP: Final = zlib.MAX_WBITS | 16
"""For zlib: with gzip's head and checksum. The module `gzip` brings other ways to compress."""

BASE_HEADERS: Final = {"Server": "svcmesh", "Vary": "Accept-Encoding"}
JSON_HEADERS: Final = {**BASE_HEADERS, "Content-Type": "application/json"}
TEXT_HEADERS: Final = {**BASE_HEADERS, "Content-Type": "text/plain; charset=utf-8"}


MARK: Final = "\ufffd"
_RAW: Final = re.compile("[\ud800-\udfff]")
"""What stands for a byte that is no UTF-8."""


def json_bytes(value: object, *, is_exact: bool = False) -> bytes:
    r"""Encode a value. As in Go, a byte of a text that is no UTF-8 gets a replacement mark.

    With `is_exact` it is `\udcXX`, as Python has it: nobody takes two names for one then.
    """
    try:
        body = orjson.dumps(value)
    except TypeError:
        body = orjson.dumps(_encodable(value, _escaped if is_exact else marked))
    # orjson's result may hold on to all of the buffer it was written to, 4 kB at the least, and
    # bodies are kept by the ten thousand: a copy takes what it needs.
    return bytes(memoryview(body)) if len(body) <= COPY_BYTES_MAX else body


def prettify(body: bytes) -> bytes:
    """Indent JSON as `?pretty` wants it: by four spaces, with a final newline."""
    try:
        return json.dumps(orjson.loads(body), indent=4, ensure_ascii=False).encode() + b"\n"
    except orjson.JSONDecodeError:
        return json.dumps(json.loads(body), indent=4).encode() + b"\n"


def error_response(error: SvcmeshError) -> Response:
    """A refusal as plain text; one that says nothing has no type either."""
    body = marked(str(error)).encode()
    headers = TEXT_HEADERS if body else BASE_HEADERS
    more = error.headers if isinstance(error, ApiError) else {}
    return Response(body, {**headers, **more}, error.http_status)


def compress(body: bytes) -> bytes:
    """Gzip, fast rather than small; the same input gives the same output."""
    return zlib.compress(body, level=1, wbits=GZIP)


def marked(text: str) -> str:
    """A text for people, with `MARK` for each byte that is no UTF-8."""
    return _RAW.sub(MARK, text)


def _escaped(text: str) -> object:
    return orjson.Fragment(json.dumps(text)) if _RAW.search(text) else text


def _encodable(value: object, spell: Callable[[str], object]) -> object:
    match value:
        case str():
            return spell(value)
        case dict():
            return {marked(key): _encodable(inner, spell) for key, inner in value.items()}
        case list() | tuple():
            return [_encodable(inner, spell) for inner in value]
        case _:
            return value
