"""Encoding of response bodies: Consul-compatible JSON, plain text errors and gzip."""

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
"""zlib's `wbits` for the gzip format. This avoids the slow import of the `gzip` module."""
_SMALL_WINDOW_BITS: Final = 13

BASE_HEADERS: Final = {"Server": "svcmesh", "Vary": "Accept-Encoding"}
JSON_HEADERS: Final = {**BASE_HEADERS, "Content-Type": "application/json"}
TEXT_HEADERS: Final = {**BASE_HEADERS, "Content-Type": "text/plain; charset=utf-8"}


REPLACEMENT_CHAR: Final = "\ufffd"
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
"""Matches surrogates, which represent bytes that are not valid UTF-8."""


def json_bytes(value: object, *, is_exact: bool = False) -> bytes:
    r"""Encode a value as JSON. As in Go, bytes that are not valid UTF-8 become U+FFFD.

    With `is_exact`, such bytes in values are written as `\udcXX` escapes instead, so that distinct
    names stay distinct.
    """
    try:
        body = orjson.dumps(value)
    except TypeError:
        body = orjson.dumps(_encodable(value, _escaped if is_exact else replace_surrogates))
    # orjson's result may retain its whole output buffer, which is at least 4 kB. Tens of thousands
    # of bodies are cached, so make an exact-size copy.
    return bytes(memoryview(body)) if len(body) <= COPY_BYTES_MAX else body


def prettify(body: bytes) -> bytes:
    """Indent JSON for `?pretty`: four spaces, with a final newline."""
    try:
        return json.dumps(orjson.loads(body), indent=4, ensure_ascii=False).encode() + b"\n"
    except orjson.JSONDecodeError:
        return json.dumps(json.loads(body), indent=4).encode() + b"\n"


def error_response(error: SvcmeshError) -> Response:
    """Convert an error to a plain text response. An empty body gets no Content-Type."""
    body = replace_surrogates(str(error)).encode()
    headers = TEXT_HEADERS if body else BASE_HEADERS
    more = error.headers if isinstance(error, ApiError) else {}
    return Response(body, {**headers, **more}, error.http_status)


def compress(body: bytes) -> bytes:
    """Compress with gzip at the fastest level. The output is deterministic."""
    if len(body) > 1 << _SMALL_WINDOW_BITS:
        return zlib.compress(body, level=1, wbits=GZIP)
    # Setting up zlib's default 256 KiB of tables takes longer than compressing a small body.
    compressor = zlib.compressobj(level=1, wbits=_SMALL_WINDOW_BITS | 16, memLevel=4)
    return compressor.compress(body) + compressor.flush()


def replace_surrogates(text: str) -> str:
    """Replace each escaped non-UTF-8 byte in `text` with U+FFFD, for display."""
    return _SURROGATE.sub(REPLACEMENT_CHAR, text)


def _escaped(text: str) -> object:
    return orjson.Fragment(json.dumps(text)) if _SURROGATE.search(text) else text


def _encodable(value: object, convert: Callable[[str], object]) -> object:
    match value:
        case str():
            return convert(value)
        case dict():
            return {
                replace_surrogates(key): _encodable(inner, convert) for key, inner in value.items()
            }
        case list() | tuple():
            return [_encodable(inner, convert) for inner in value]
        case _:
            return value
