"""Decoding of JSON request bodies, with Consul's error messages."""

import json
import math
from typing import Final

import orjson

from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields, replace_lone_surrogates
from svcmesh.lib.json_text import check_depth
from svcmesh.net.http.messages import ApiError, Request

DECODE_FAILED: Final = "Request decode failed"


async def read_json(request: Request, *, failed: str = DECODE_FAILED) -> object:
    """Read the request body as JSON, ignoring any data after the first value, as Consul does.

    `failed` is the prefix of decoding error messages.

    Raises:
        ApiError: The body is too large (413) or does not start with valid JSON (400).
    """
    body = await request.read()
    if not body.strip():
        raise ApiError(400, f"{failed}: EOF")
    try:
        value: object = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        return _first_value(body, f"{failed}: {{}}", str(error))
    return value


async def read_fields(request: Request, *, failed: str = DECODE_FAILED) -> JsonFields:
    """Read the request body as a JSON object. `failed` is the prefix of error messages.

    Raises:
        ApiError: The body is too large or does not start with valid JSON.
        FieldError: The body is neither an object nor `null`.
    """
    return JsonFields(await read_json(request, failed=failed), DecodeOptions(failed=failed))


def _first_value(body: bytes, template: str, problem: str) -> object:
    """Decode the first JSON value in `body`, as Consul's decoder does.

    Data after the value is ignored, and invalid UTF-8 is replaced with U+FFFD.
    """
    text = body.decode("utf-8", "replace").lstrip(" \t\r\n")
    try:
        value, _ = _DECODER.raw_decode(text)
        check_depth(value)
        return replace_lone_surrogates(value)
    except (ValueError, RecursionError) as error:
        at_end = isinstance(error, json.JSONDecodeError) and error.pos >= len(text.rstrip())
        raise ApiError(400, template.format("unexpected EOF" if at_end else problem)) from None


def _reject_constant(text: str) -> object:
    raise ValueError(text)


def _finite(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError(text)
    return number


_DECODER: Final = json.JSONDecoder(parse_constant=_reject_constant, parse_float=_finite)
