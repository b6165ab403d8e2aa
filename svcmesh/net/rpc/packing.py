"""Msgpack for texts that may have bytes which are no UTF-8, as keys of the store may.

Inside the program such a byte is half of a surrogate pair, as in Python's names of files. On its
way the text is an extension with its bytes: a release that does not know it refuses it, as a value
of another type, and reads all the rest.
"""

from collections.abc import Callable
from typing import Any, Final

import msgpack
import msgspec

RAW_TEXT: Final = 1
"""The type of the extension."""

Packed = bytes | bytearray | memoryview | msgspec.Raw

_encode: Final = msgspec.msgpack.Encoder().encode


def pack(value: object) -> bytes:
    """Pack whatever msgspec packs."""
    try:
        return _encode(value)
    except UnicodeEncodeError:
        plain = msgspec.to_builtins(value, builtin_types=(bytes,))
        return bytes(msgpack.packb(_spelt_out(plain)))


def has_raw_text(value: object) -> bool:
    """Whether there is a text in it that is no UTF-8."""
    try:
        _encode(value)
    except UnicodeEncodeError:
        return True
    return False


def read_extension(type_: int, data: bytes | memoryview) -> Any:  # noqa: ANN401 -- as msgpack's
    """Read an extension: the `ext_hook` of whoever unpacks."""
    if type_ == RAW_TEXT:
        return str(data, "utf-8", "surrogateescape")
    return msgpack.ExtType(type_, bytes(data))


unpack_untrusted: Final[Callable[[Packed], Any]] = msgspec.msgpack.Decoder(
    ext_hook=read_extension
).decode
"""Unpacks any value; raises ValueError for what is no msgpack."""


def reader_of(form: Any) -> Callable[[Packed], Any]:  # noqa: ANN401 -- a type
    """Give a function that unpacks a value of this type; it raises ValueError for all else."""
    read = msgspec.msgpack.Decoder(form).decode

    def read_any(packed: Packed) -> Any:  # noqa: ANN401 -- as `form` says
        try:
            return read(packed)
        except msgspec.ValidationError:
            # It takes no extension for a text.
            return msgspec.convert(unpack_untrusted(packed), form, builtin_types=(bytes,))

    return read_any


def _spelt_out(value: Any) -> Any:  # noqa: ANN401 -- what msgpack carries
    match value:
        case str() if has_raw_text(value):
            return msgpack.ExtType(RAW_TEXT, value.encode("utf-8", "surrogateescape"))
        case dict():
            return {_spelt_out(key): _spelt_out(inner) for key, inner in value.items()}
        case list() | tuple():
            return [_spelt_out(inner) for inner in value]
        case _:
            return value
