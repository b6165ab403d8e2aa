"""Declarative message codecs, which encode msgpack maps and decode maps or arrays."""

from collections.abc import Callable
from operator import call
from typing import Any, Final

from msgspec import Struct

from gossip.wire.body import fields_untrusted, pack, unpack_untrusted

_NIL_IF_EMPTY: Final = {"Filters", "Keys", "Payload"}


class MessageSchema[M_co: Struct]:
    """The encoder and decoder for one message type."""

    def __init__(
        self,
        number: int,
        kind: type[M_co],
        *,
        omits: tuple[str, ...] = (),
        **fields: Callable[[object], Any],
    ) -> None:
        """`fields` maps wire names to converters, in the field order of `kind`.

        Fields in `omits` are not encoded if they are empty.
        """
        self.number, self.kind = number, kind
        self._type_byte = bytes((number,))
        self._names = tuple(map(str.encode, fields))
        self._readers = tuple(fields.values())
        self._attributes = sorted(zip(fields, kind.__struct_fields__, strict=True))
        self._nil_if_empty = tuple(fields.keys() & _NIL_IF_EMPTY)
        self._omits = omits

    def encode(self, message: object) -> bytes:
        """Encode a message, including its type byte."""
        body = {name: getattr(message, attribute) for name, attribute in self._attributes}
        for name in self._nil_if_empty:
            body[name] = body[name] or None
        for name in self._omits:
            if not body[name]:
                del body[name]
        return self._type_byte + pack(body)

    def decode_untrusted(self, body: bytes) -> M_co:
        """Decode a message body, which excludes the type byte.

        Raises:
            DecodeError: The body is not a valid message of this type.
        """
        values = fields_untrusted(unpack_untrusted(body), self._names)
        return self.kind(*map(call, self._readers, values, strict=False))
