"""What other agents send, read as a type says: one place for all that is wrong with a value."""

from collections.abc import Callable
from functools import cache
from typing import Any, TypeVar

import msgspec

from svcmesh.errors import DecodeError
from svcmesh.net.rpc.errors import RpcError

T = TypeVar("T")


@cache
def _holder(form: Any) -> Any:  # noqa: ANN401 -- a class with one field of that type
    # msgspec remembers how to read a class; of all else, unions above all, it finds out each time,
    # which takes several times as long as the reading.
    return msgspec.defstruct("Holder", [("value", form)], array_like=True)


def read_untrusted(body: object, form: Any, reason: str) -> Any:  # noqa: ANN401 -- as `form` says
    """Check what msgpack has carried, and make of it a value of the type `form`.

    Named tuples are lists on their way, and whole numbers will do for real ones.

    Raises:
        DecodeError: It is of another form. `reason` names the metric.
    """
    try:
        # With `builtin_types` a text will not do for bytes.
        return msgspec.convert([body], _holder(form), builtin_types=(bytes,)).value
    # Text that is no valid Unicode, as msgpack may carry it, is not always taken for a value.
    except (msgspec.ValidationError, UnicodeEncodeError) as error:
        # Without the list around it, where the text says which part is wrong.
        raise DecodeError(reason, str(error).replace("`$[0]", "`$")) from error


def decoded_untrusted(decode: Callable[[Any], T], data: object, reason: str) -> T:
    """Have bytes read by `decode`, of one of msgspec's decoders.

    Raises:
        DecodeError: They are something else. `reason` names the metric.
    """
    try:
        return decode(data)
    except (TypeError, ValueError, RecursionError) as error:
        raise DecodeError(reason, str(error)) from error


def read_call_untrusted(body: object, form: Any, method: str) -> Any:  # noqa: ANN401 -- likewise
    """`read_untrusted`, for what a method was called with.

    Raises:
        RpcError: It is of another form; the caller is told.
    """
    try:
        return read_untrusted(body, form, method)
    except DecodeError as error:
        raise RpcError("refused", str(error)) from error
