"""Messages of which each field is named once: written as maps, read from maps or arrays."""

from collections.abc import Callable
from operator import call
from typing import Any, Final, Generic, TypeVar

from msgspec import Struct

from gossip.wire.body import fields_untrusted, pack, unpack_untrusted

M_co = TypeVar("M_co", bound=Struct, covariant=True)

_NIL_IF_EMPTY: Final = {"Filters", "Keys", "Payload"}


class MessageSchema(Generic[M_co]):
    """How messages of one kind are written and read."""

    def __init__(
        self,
        number: int,
        kind: type[M_co],
        *,
        omits: tuple[str, ...] = (),
        **fields: Callable[[object], Any],
    ) -> None:
        """`fields` gives the readers by name on the wire, in the order in which `kind` has them.

        Those in `omits` are left out if they are empty.
        """
        self.number, self.kind = number, kind
        self._type_byte = bytes((number,))
        self._names = tuple(map(str.encode, fields))
        self._readers = tuple(fields.values())
        self._attributes = sorted(zip(fields, kind.__struct_fields__, strict=True))
        self._nil_if_empty = tuple(fields.keys() & _NIL_IF_EMPTY)
        self._omits = omits

    def encode(self, message: object) -> bytes:
        """Write a message of this kind, its type byte first."""
        body = {name: getattr(message, attribute) for name, attribute in self._attributes}
        for name in self._nil_if_empty:
            body[name] = body[name] or None
        for name in self._omits:
            if not body[name]:
                del body[name]
        return self._type_byte + pack(body)

    def decode_untrusted(self, body: bytes) -> M_co:
        """Read what follows the type byte.

        Raises:
            DecodeError: It is no such message.
        """
        values = fields_untrusted(unpack_untrusted(body), self._names)
        return self.kind(*map(call, self._readers, values))
