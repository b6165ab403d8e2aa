"""Encodes and decodes the Serf state in a push/pull exchange (gossip protocol, 10.8).

This is the only Serf message that can be large, because its arrays grow with the pool. Other
messages are decoded in one call, with msgpack's `max_array_len` set low. Raising that limit enough
for this message would let a crafted one with nested arrays allocate gigabytes. The state is
therefore decoded field by field, with a separate limit for each collection.
"""

from collections.abc import Callable
from typing import Final, cast

from msgpack import Unpacker

from gossip.config import EVENT_BYTES_MAX
from gossip.errors import DecodeError
from gossip.types import LamportTime, MemberName
from gossip.wire import limits, reasons
from gossip.wire.body import blob, fields_untrusted, items, new_unpacker, pack, text, u64
from gossip.wire.fields import member_name
from gossip.wire.messages import SerfState, UserEventEntry, UserEventSlot

_NIL: Final = 0xC0
_ltime: Final = cast("Callable[[object], LamportTime]", u64)
_LONG_MAPS: Final = {0xDE: 2, 0xDF: 4}
"""Size of the count field for msgpack's map 16 and map 32 formats, by first byte."""
_SLOT: Final = (b"LTime", b"Events")
_EVENT: Final = (b"Name", b"Payload")
_FIELDS: Final = (
    b"LTime",
    b"StatusLTimes",
    b"LeftMembers",
    b"EventLTime",
    b"Events",
    b"QueryLTime",
)


def encode_state(state: SerfState) -> bytes:
    """Encode a Serf state without the type byte. Unused event slots are omitted."""
    events = [
        {
            "Events": [{"Name": e.name, "Payload": e.payload or None} for e in slot.events],
            "LTime": slot.ltime,
        }
        for slot in state.events
    ]
    return pack(
        {
            "EventLTime": state.event_ltime,
            "Events": events,
            "LTime": state.ltime,
            "LeftMembers": list(state.left_members),
            "QueryLTime": state.query_ltime,
            "StatusLTimes": state.status_ltimes,
        }
    )


def decode_state_untrusted(data: bytes) -> SerfState:
    """Decode a Serf state that has no type byte.

    Names, slots and events that exceed the limits of section 14.3 are skipped, so that one bad
    entry does not block the rest of the state.

    Raises:
        DecodeError: The data is malformed or lists more than `STATUS_LTIMES_MAX` members.
    """
    try:
        return _StateReader(data).read()
    except DecodeError:
        raise
    except Exception as error:  # msgpack's decoding errors have no common base class
        raise DecodeError(reasons.BAD_BODY, repr(error)) from error


class _StateReader:
    """Decodes one Serf state, checking the length of each collection before reading it."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._unpacker: Unpacker = new_unpacker(max(len(data), 1))
        self._unpacker.feed(data)
        self._ltime = self._event_ltime = self._query_ltime = LamportTime(0)
        self._status_ltimes: dict[MemberName, LamportTime] = {}
        self._left_members: tuple[MemberName, ...] = ()
        self._events: tuple[UserEventSlot, ...] = ()

    def read(self) -> SerfState:
        if self._next_is_array():
            count = self._unpacker.read_array_header()
            for name in _FIELDS[:count]:
                self._read_field(name)
        else:
            for _ in range(self._unpacker.read_map_header()):
                self._read_field(self._unpacker.unpack())
        return SerfState(
            ltime=self._ltime,
            status_ltimes=self._status_ltimes,
            left_members=self._left_members,
            event_ltime=self._event_ltime,
            events=self._events,
            query_ltime=self._query_ltime,
        )

    def _read_field(self, name: object) -> None:
        unpack: Callable[[], object] = self._unpacker.unpack
        match name:
            case b"LTime":
                self._ltime = LamportTime(u64(unpack()))
            case b"EventLTime":
                self._event_ltime = LamportTime(u64(unpack()))
            case b"QueryLTime":
                self._query_ltime = LamportTime(u64(unpack()))
            case b"StatusLTimes":
                self._status_ltimes = self._read_status_ltimes()
            case b"LeftMembers":
                self._left_members = self._read_left_members()
            case b"Events":
                self._events = self._read_events()
            case _:
                self._unpacker.skip()

    def _read_status_ltimes(self) -> dict[MemberName, LamportTime]:
        if self._skipped_nil():
            return {}
        self._bounded(self._map_count())
        # Unpack the whole map at once: it is most of a large state, and reading each entry takes
        # four times as long. Unlike an array, a map is not preallocated from its declared length.
        table = self._unpacker.unpack()
        return {
            member_name(name): _ltime(ltime)
            for name, ltime in table.items()
            if type(name) is not bytes or len(name) <= limits.NAME_BYTES_MAX
        }

    def _map_count(self) -> int:
        """Return the entry count of the next map without consuming it."""
        byte, at = self._next_byte(), self._unpacker.tell() + 1
        if byte in _LONG_MAPS:
            return int.from_bytes(self._data[at : at + _LONG_MAPS[byte]], "big")
        if byte is not None and 0x80 <= byte <= 0x8F:
            return byte & 0x0F
        raise DecodeError(reasons.BAD_FIELD, "not a map")

    def _read_left_members(self) -> tuple[MemberName, ...]:
        if self._skipped_nil():
            return ()
        count = self._bounded(self._unpacker.read_array_header())
        names = [self._unpacker.unpack() for _ in range(count)]
        return tuple(MemberName(text(name)) for name in names if not _is_too_long(name))

    def _read_events(self) -> tuple[UserEventSlot, ...]:
        if self._skipped_nil():
            return ()
        slots = []
        for index in range(self._unpacker.read_array_header()):
            if index >= limits.EVENT_SLOTS_MAX:
                self._unpacker.skip()
            elif (slot := self._unpacker.unpack()) is not None:
                slots.append(_slot(slot))
        return tuple(slots)

    def _next_byte(self) -> int | None:
        position = self._unpacker.tell()
        return self._data[position] if position < len(self._data) else None

    def _next_is_array(self) -> bool:
        byte = self._next_byte()
        return byte is not None and (0x90 <= byte <= 0x9F or byte in (0xDC, 0xDD))

    def _skipped_nil(self) -> bool:
        is_nil = self._next_byte() == _NIL
        if is_nil:
            self._unpacker.skip()
        return is_nil

    @staticmethod
    def _bounded(count: int) -> int:
        if count > limits.STATUS_LTIMES_MAX:
            raise DecodeError(reasons.TOO_MANY_NAMES, f"{count} names")
        return count


def _is_too_long(name: object) -> bool:
    return type(name) is bytes and len(name) > limits.NAME_BYTES_MAX


def _slot(body: object) -> UserEventSlot:
    ltime, events = fields_untrusted(body, _SLOT)[:2]
    entries = []
    for event in items(events)[: limits.EVENTS_PER_SLOT_MAX]:
        name, payload = fields_untrusted(event, _EVENT)[:2]
        entry = UserEventEntry(text(name), blob(payload))
        name_bytes = len(entry.name.encode("utf-8", "surrogateescape"))
        if name_bytes + len(entry.payload) <= EVENT_BYTES_MAX:
            entries.append(entry)
    return UserEventSlot(LamportTime(u64(ltime)), tuple(entries))
