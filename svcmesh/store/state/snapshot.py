"""The state as bytes: what a snapshot holds, written in parts and read in parts.

A msgpack stream: the head (a map), then `[kind, rows]` for entries, deletions, history, marks, and
parts of another state that is being restored. Format 1 had nothing but entries, without a kind. A
state that is being restored may go on with what has changed since it was read: entries, keys that
are gone, and another head in place of the first.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar

import msgpack
from msgspec import Struct, convert
from msgspec.msgpack import encode

from svcmesh.acl.records import Record
from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import read_untrusted
from svcmesh.net.rpc.packing import has_raw_text, pack, read_extension
from svcmesh.store.state.acl_component import Frozen, LoadedAccess, Records, access_index
from svcmesh.store.state.cluster_version import ACCESS_KEY, RAW_NAMES_KEY
from svcmesh.store.state.commands import Decoded
from svcmesh.store.state.components import check_head_untrusted
from svcmesh.store.state.key_audit import KeyAudit, Mark
from svcmesh.store.state.keys import Change, KeySpace
from svcmesh.store.state.records import MODIFY_INDEX, Row, Session

FORMAT: Final = 2
FORMATS: Final = (1, 2)
ROWS_PER_PART: Final = 500
PART_BYTES: Final = 1024 * 1024
"""A part of larger values has fewer rows: it is made in one go, while the event loop stands."""
ITEM_BYTES_MAX: Final = 512 * 1024 * 1024

_NIL: Final = msgpack.packb(None)

SESSIONS: Final = "sessions"
"""In the head, all of them."""
AHEAD_KEY: Final = "ahead"
"""In the head, by how much its indexes are above the log's; absent: not at all."""
MOVED_KEY: Final = "moved"
"""In the head, at which index a snapshot was restored last; absent: never."""
ENTRIES, DELETIONS, HISTORY, RESTORING, MARKS = "k", "d", "h", "r", "a"
LATER, GONE, HEAD = "l", "g", "m"
"""Changes of what was read before."""

_LENGTH_BYTES: Final = {0xC4: 1, 0xC5: 2, 0xC6: 4}
"""How long the length of msgpack's bytes is, by what stands before it."""
_BEGINNING_BYTES_MAX: Final = 5
_RECORDS: Final = Frozen.__struct_fields__.index("records")

T = TypeVar("T")


def encode_state(
    head: dict[str, Any], keys: KeySpace, marks: Sequence[Mark], restoring: Iterable[bytes]
) -> Iterator[bytes]:
    """Give a state in parts.

    The head and what is listed is taken now; keys may change between two parts, which the walk over
    them does not see. Whoever asks for a part and whoever changes keys is the same thread.
    """
    walk = keys.walk()
    changes, deletions = keys.history(), keys.deletions()
    head = {**head, "format": FORMAT}
    if keys.has_raw_names or has_raw_text(head[SESSIONS]):
        head[RAW_NAMES_KEY] = True
    raw = list(restoring)

    def parts() -> Iterator[bytes]:
        yield from _packed_head(head)
        for entries in walk.parts():
            yield from _packed(ENTRIES, entries, _value_bytes)
        yield from _packed(DELETIONS, deletions, lambda _: 0)
        yield from _packed(HISTORY, changes, lambda change: _value_bytes(change[2]))
        yield from _packed(MARKS, marks, lambda _: 0)
        for part in raw:
            yield pack([RESTORING, part])

    return parts()


def _packed_head(head: Mapping[str, Any]) -> Iterator[bytes]:
    """One map, in more than one part if there are many sessions."""
    packer = msgpack.Packer()
    part = [packer.pack_map_header(len(head))]
    for name, value in head.items():
        part.append(pack(name))
        if name != SESSIONS:
            # What is a value by itself is read by those who know it.
            part.append(pack(encode(value) if isinstance(value, Struct) else value))
            continue
        part.append(packer.pack_array_header(len(value)))
        for start in range(0, len(value), ROWS_PER_PART):
            if start:
                yield b"".join(part)
                part = []
            part += (pack(one.pack()) for one in value[start : start + ROWS_PER_PART])
    yield b"".join(part)


def _packed(kind: str, rows: Iterable[T], bytes_of: Callable[[T], int]) -> Iterator[bytes]:
    part, part_bytes = list[T](), 0
    for row in rows:
        part.append(row)
        part_bytes += bytes_of(row)
        if len(part) == ROWS_PER_PART or part_bytes >= PART_BYTES:
            yield pack([kind, part])
            part, part_bytes = [], 0
    if part:
        yield pack([kind, part])


def _value_bytes(row: Row | None) -> int:
    return 0 if row is None else len(row[1])


class LoadedState(Struct, frozen=True):
    """A state that was read, and belongs to nobody yet."""

    head: dict[str, Any]
    sessions: list[Session]
    keys: KeySpace
    marks: KeyAudit
    restoring: list[bytes]
    highest_index: int
    """Of all that are in it. A key's may be above the head's: earlier releases went on counting
    below a restored snapshot."""


class StateReader:
    """Takes a state apart, in pieces of any size; rows are not looked at.

    Whoever feeds it does so on the event loop, perhaps: of a long head each piece brings a part.
    """

    def __init__(self) -> None:
        self._unpacker = msgpack.Unpacker(
            strict_map_key=False, ext_hook=read_extension, max_buffer_size=ITEM_BYTES_MAX
        )
        self._items = self._read()
        self._fed_bytes = self._whole_bytes = 0
        """All that has come, and where the last item ends."""
        self.head: dict[str, Any] | None = None
        self.sessions: list[Session] = []

    def feed_untrusted(self, data: bytes | memoryview) -> Iterator[tuple[Any, Any]]:
        """Take the next bytes; what is whole by now: kinds and rows.

        Raises:
            DecodeError: They are of no state; this reader is of no use any more.
        """
        try:
            self._unpacker.feed(data)
            self._fed_bytes += len(data)
            while (item := next(self._items)) is not None:
                yield item
        except (ValueError, TypeError, KeyError, msgpack.UnpackException) as error:
            raise DecodeError("store-state", str(error) or type(error).__name__) from error

    def finish(self) -> dict[str, Any]:
        """The head, when all of the state was fed.

        Raises:
            DecodeError: It is not whole.
        """
        if self.head is None or self._whole_bytes < self._fed_bytes:
            raise DecodeError("store-state", "it is cut short")
        return self.head

    def _read(self) -> Iterator[tuple[Any, Any] | None]:
        """Kinds and rows, and None wherever more bytes are needed."""
        unpacker = self._unpacker
        self.head = yield from self._read_head()
        while True:
            self._whole_bytes = unpacker.tell()
            if self.head["format"] == 1:
                yield ENTRIES, (yield from _once_there(unpacker.unpack))
                continue
            if (yield from _once_there(unpacker.read_array_header)) != 2:
                raise ValueError("expected a kind and its rows")
            kind = yield from _once_there(unpacker.unpack)
            if kind == HEAD:
                self.head = yield from self._read_head()
            else:
                yield kind, (yield from _once_there(unpacker.unpack))

    def _read_head(self) -> Generator[None, None, dict[str, Any]]:
        unpacker, head = self._unpacker, dict[str, Any]()
        for _ in range((yield from _once_there(unpacker.read_map_header))):
            name = yield from _once_there(unpacker.unpack)
            if name == SESSIONS:
                head[name] = self.sessions = []
                yield from self._read_rows(list[Session], self.sessions.extend)
            elif name == ACCESS_KEY:
                head[name] = yield from self._read_access()
            else:
                head[name] = yield from _once_there(unpacker.unpack)
        if head.get("format") not in FORMATS or SESSIONS not in head:
            raise ValueError("not a state of this version")
        _check_head(head)
        return head

    def _read_access(self) -> Generator[None, None, LoadedAccess]:
        """Read a value by itself as if it were none: so its records can be taken as they come."""
        while self._fed_bytes - self._unpacker.tell() < _BEGINNING_BYTES_MAX:
            yield
        (kind,) = self._unpacker.read_bytes(1)
        self._unpacker.read_bytes(_LENGTH_BYTES[kind])
        records, about = Records(), list[Any]()
        for place in range((yield from _once_there(self._unpacker.read_array_header))):
            if place == _RECORDS:
                about.append([])
                yield from self._read_rows(list[Record], records.put)
            else:
                about.append((yield from _once_there(self._unpacker.unpack)))
        return LoadedAccess(convert(about, Frozen), records)

    def _read_rows(
        self, form: type[list[T]], take: Callable[[list[T]], None]
    ) -> Generator[None, None, None]:
        """Read a list; `take` is given the rows that have come by now."""
        left = yield from _once_there(self._unpacker.read_array_header)
        while True:
            rows = list[Any]()
            with suppress(msgpack.OutOfData):
                while len(rows) < left:
                    rows.append(self._unpacker.unpack())
            take(convert(rows, form))
            left -= len(rows)
            if not left:
                return
            yield


def _once_there(read: Callable[[], T]) -> Generator[None, None, T]:
    """Read the next thing, as soon as all of it has come."""
    while True:
        try:
            return read()
        except msgpack.OutOfData:
            yield


class StateLoader:
    """Builds a state from pieces of any size."""

    def __init__(self) -> None:
        self._reader = StateReader()
        self._keys = KeySpace()
        self._marks = KeyAudit()
        self._restoring: list[bytes] = []
        self._key_index = 0
        """The highest of any key."""

    def feed_untrusted(self, data: bytes | memoryview) -> None:
        """Take the next bytes.

        Raises:
            DecodeError: They are of no state; this loader is of no use any more.
        """
        for kind, rows in self._reader.feed_untrusted(data):
            self._take_rows(kind, rows)

    def finish(self) -> LoadedState:
        """The state, when all of it was fed.

        Raises:
            DecodeError: It is not whole.
        """
        head = self._reader.finish()
        index = head["key_index"]
        self._keys.has_raw_names |= RAW_NAMES_KEY in head
        self._keys.finish_loading(
            index=index,
            floor=head.get("history_floor", index),
            forgotten=head.get("forgotten_index", index),
        )
        sessions = self._reader.sessions
        highest = max(
            self._key_index,
            head["index"],
            head["key_index"],
            head["session_index"],
            head["autopilot_index"],
            access_index(head),
            *(session.modify_index for session in sessions),
        )
        return LoadedState(head, sessions, self._keys, self._marks, self._restoring, highest)

    def _take_rows(self, kind: Decoded, rows: Decoded) -> None:
        match kind:
            case "k":
                entries = read_untrusted(rows, list[Row], "store-state")
                self._keys.load(entries)
                self._key_index = max([self._key_index, *(row[MODIFY_INDEX] for row in entries)])
            case "l":
                entries = read_untrusted(rows, list[Row], "store-state")
                self._keys.load_later(entries)
                self._key_index = max([self._key_index, *(row[MODIFY_INDEX] for row in entries)])
            case "g":
                self._keys.unload(read_untrusted(rows, list[str], "store-state"))
            case "d":
                self._keys.load_deletions(
                    read_untrusted(rows, list[tuple[str, int]], "store-state")
                )
            case "h":
                self._keys.load_history(read_untrusted(rows, list[Change], "store-state"))
            case "a":
                self._marks.load(read_untrusted(rows, list[Mark], "store-state"))
            case "r" if type(rows) is bytes:
                self._restoring.append(rows)
            case _:
                raise DecodeError("store-state", "a part of another kind")


def _check_head(head: dict[str, Any]) -> None:
    """Go on if all of it has the right shape."""
    indexes = head["index"], head.get(AHEAD_KEY, 0), head.get(MOVED_KEY, 0)
    if any(type(index) is not int for index in indexes):
        raise ValueError("index is no number")
    check_head_untrusted(head)
    match head.get("restoring"):
        case None | [str(), int()]:
            pass
        case _:
            raise ValueError("a restoration of another shape")
