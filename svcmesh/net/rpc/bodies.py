"""Validation of untrusted RPC bodies against Python types."""

from collections.abc import Callable
from functools import cache
from typing import Any

import msgspec

from svcmesh.errors import DecodeError


@cache
def _holder(form: Any) -> Any:  # noqa: ANN401 -- a class with one field of that type
    # msgspec caches type information for classes. For other types, especially unions, it recomputes
    # it on every call, which takes several times longer than the conversion.
    return msgspec.defstruct("Holder", [("value", form)], array_like=True)


def read_untrusted(body: object, form: Any, reason: str) -> Any:  # noqa: ANN401 -- as `form` says
    """Validate an unpacked msgpack value and convert it to the type `form`.

    Lists are accepted for named tuples, and integers for floats.

    Raises:
        DecodeError: The value does not match `form`. The error carries `reason` as its reason code.
    """
    try:
        # `builtin_types` prevents a string from being accepted for bytes.
        return msgspec.convert([body], _holder(form), builtin_types=(bytes,)).value
    # Strings from msgpack may contain surrogates, on which msgspec sometimes fails.
    except (msgspec.ValidationError, UnicodeEncodeError) as error:
        # Remove the wrapper list from the path in the error message.
        raise DecodeError(reason, str(error).replace("`$[0]", "`$")) from error


def decode_untrusted[T](decode: Callable[[Any], T], data: object, reason: str) -> T:
    """Return `decode(data)`, where `decode` is the method of a msgspec decoder.

    Raises:
        DecodeError: The data is malformed. The error carries `reason` as its reason code.
    """
    try:
        return decode(data)
    except (TypeError, ValueError, RecursionError) as error:
        raise DecodeError(reason, str(error)) from error
