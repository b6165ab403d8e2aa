"""Builds JSON responses, indented or compressed as the client requests."""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from svcmesh.lib.loop.time_slicing import run_sliced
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
    call: RequestContext[Any, Any],
    value: object,
    headers: Mapping[str, str] | None = None,
    status: int = 200,
) -> Response:
    """Build a JSON response for `value`, adding `headers` to the standard ones."""
    body, all_headers = await encode_json_body(call, value, {**JSON_HEADERS, **(headers or {})})
    return Response(body, all_headers, status)


def empty_response() -> Response:
    """Return a response with status 200 and no body."""
    return Response(headers=BASE_HEADERS)


async def encode_json_body(
    call: RequestContext[Any, Any], value: object, headers: dict[str, str]
) -> tuple[bytes, dict[str, str]]:
    """Encode `value` as JSON, honoring `?pretty`, `?exact` and gzip. Return body and headers."""
    pretty, is_exact = "pretty" in call.params, "exact" in call.params
    if isinstance(value, Rows | IncrementalJson):
        body = await run_sliced(encode(value, pretty=pretty, is_exact=is_exact))
    else:
        body = encode_short(value, pretty=pretty, is_exact=is_exact)
    body, more = await maybe_compress_async(call, body)
    return body, {**headers, **more}


def maybe_compress(call: RequestContext[Any, Any], body: bytes) -> tuple[bytes, Mapping[str, str]]:
    """Gzip a body if it is large enough and the client accepts it. Return it and extra headers."""
    if len(body) < COMPRESS_BYTES_MIN or not call.request.accepts_gzip:
        return body, {}
    return compress(body), _GZIP


async def maybe_compress_async(
    call: RequestContext[Any, Any], body: bytes
) -> tuple[bytes, Mapping[str, str]]:
    """Gzip a body like `maybe_compress`, using a worker thread if the body is large."""
    if len(body) <= COMPRESS_INLINE_BYTES_MAX or not call.request.accepts_gzip:
        return maybe_compress(call, body)
    return await asyncio.to_thread(maybe_compress, call, body)
