"""From a value to a response, indented or compressed as the client asks."""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.net.http.encoding import (
    BASE_HEADERS,
    COMPRESS_BYTES_MIN,
    JSON_HEADERS,
    compress,
)
from svcmesh.net.http.lists import IncrementalJson, Rows, encode, encode_short
from svcmesh.net.http.messages import Response
from svcmesh.net.http.routing import RequestContext

COMPRESS_INLINE_BYTES_MAX: Final = 128 * 1024
"""Larger bodies are compressed on a thread."""
_GZIP: Final = {"Content-Encoding": "gzip"}


async def json_response(
    call: RequestContext[Any],
    value: object,
    headers: Mapping[str, str] | None = None,
    status: int = 200,
) -> Response:
    """A value as JSON; `headers` are sent besides those of every such answer."""
    body, dressed = await dress(call, value, {**JSON_HEADERS, **(headers or {})})
    return Response(body, dressed, status)


def empty_response() -> Response:
    """Status 200 and nothing else."""
    return Response(headers=BASE_HEADERS)


async def dress(
    call: RequestContext[Any], value: object, headers: dict[str, str]
) -> tuple[bytes, dict[str, str]]:
    """The body for a JSON value or `Rows`, as the client wants it, and the headers with it."""
    pretty, is_exact = "pretty" in call.params, "exact" in call.params
    if isinstance(value, Rows | IncrementalJson):
        body = await in_turns(encode(value, pretty=pretty, is_exact=is_exact))
    else:
        body = encode_short(value, pretty=pretty, is_exact=is_exact)
    body, more = await packed_long(call, body)
    return body, {**headers, **more}


def packed(call: RequestContext[Any], body: bytes) -> tuple[bytes, Mapping[str, str]]:
    """A body compressed, if the client takes that and it pays, and the headers that say so."""
    if len(body) < COMPRESS_BYTES_MIN or not call.request.takes_gzip:
        return body, {}
    return compress(body), _GZIP


async def packed_long(call: RequestContext[Any], body: bytes) -> tuple[bytes, Mapping[str, str]]:
    """The same for a body that may be long."""
    if len(body) <= COMPRESS_INLINE_BYTES_MAX or not call.request.takes_gzip:
        return packed(call, body)
    return await asyncio.to_thread(packed, call, body)
