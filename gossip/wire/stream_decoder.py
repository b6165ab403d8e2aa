"""Incremental decoding of one direction of a TCP stream (gossip protocol, 4 and 6).

The decoder is fed chunks and advanced in small steps, so that neither a slow peer nor a large state
blocks the event loop. It enforces size limits; the driver enforces timeouts.
"""

from collections.abc import Callable, Generator
from enum import Enum
from typing import Final, cast

from msgpack import OutOfData, Unpacker

from gossip.config import PoolConfig
from gossip.errors import DecodeError
from gossip.types import Incarnation
from gossip.wire import limits, message_types, reasons
from gossip.wire.body import blob, fields_untrusted, flag, i64, new_unpacker, text, u16, u32
from gossip.wire.codec import ack_from_body, ping_from_body
from gossip.wire.crypto import Keyring
from gossip.wire.fields import given_name, wire_address, wire_meta
from gossip.wire.framing import check_label, compressed_bytes_from_body
from gossip.wire.lzw import LzwDecoder
from gossip.wire.messages import (
    ErrorReply,
    PushPull,
    PushPullNode,
    StreamMessage,
    UserMessage,
    UserRequest,
)
from gossip.wire.stream_encoder import frame_header

_NODES_PER_SLICE: Final = 256
_CODES_PER_SLICE: Final = 4096
_PUSH_PULL: Final = (b"Nodes", b"UserStateLen", b"Join")
_NODE: Final = (b"Name", b"Addr", b"Port", b"Meta", b"Incarnation", b"State", b"Vsn")
_USER_MESSAGE: Final = (b"UserMsgLen", b"WantsReply")
_ERROR: Final = (b"Error",)
_MEMBER_STATES: Final = range(4)
_FRAME_HEADER_BYTES: Final = 5
_SHOWN_BYTES: Final = 60

_REQUESTS: Final = (message_types.PING, message_types.PUSH_PULL, message_types.USER)
_REPLIES: Final = (
    message_types.ACK,
    message_types.PUSH_PULL,
    message_types.USER,
    message_types.ERROR,
)


class StreamLayerError(DecodeError):
    """A request cannot be decrypted or decompressed. The peer gets an error reply (6.4)."""


class Progress(Enum):
    """The state of a `StreamDecoder` after a call to `advance`."""

    NEED_BYTES = "need bytes"
    BUSY = "busy"
    """More work remains. Yield to the event loop, then call `advance` again."""
    DONE = "done"


class _Source:
    """A buffer of received bytes, and whether the input is complete."""

    def __init__(self, *, is_complete: bool, data: bytes = b"") -> None:
        self.buffer = bytearray(data)
        self.is_complete = is_complete

    def read(self, count: int) -> Generator[Progress, None, bytes]:
        while len(self.buffer) < count:
            if self.is_complete:
                raise DecodeError(reasons.STREAM_CUT)
            yield Progress.NEED_BYTES
        data = bytes(self.buffer[:count])
        del self.buffer[:count]
        return data

    def read_all(self) -> bytes:
        data = bytes(self.buffer)
        self.buffer.clear()
        return data


class StreamDecoder:
    """Decodes one message from one direction of a TCP connection.

    `dialled` is True if the local member opened the connection. The message must then be a reply,
    which has no label. The decoder is unusable after a `DecodeError`.
    """

    def __init__(self, pool: PoolConfig, keyring: Keyring | None, *, dialled: bool) -> None:
        self.skipped_nodes: list[DecodeError] = []
        """Errors for skipped push/pull entries. One invalid entry must not block a join."""
        self._pool, self._keyring, self._dialled = pool, keyring, dialled
        self._source = _Source(is_complete=False)
        self._received_bytes = 0
        self._expanded_bytes = 0
        self._message: StreamMessage | None = None
        self._run = self._decode_untrusted()

    @property
    def message(self) -> StreamMessage:
        """The decoded message, available after `advance` returns `DONE`."""
        assert self._message is not None
        return self._message

    @property
    def held_bytes(self) -> int:
        """The approximate memory used by this stream, for the driver's overall limit."""
        return self._received_bytes + self._expanded_bytes

    def feed(self, chunk: bytes) -> None:
        """Add bytes received from the connection.

        Raises:
            DecodeError: The stream exceeds `STREAM_BYTES_MAX`.
        """
        self._received_bytes += len(chunk)
        if self._received_bytes > limits.STREAM_BYTES_MAX:
            raise DecodeError(reasons.STREAM_TOO_LONG)
        self._source.buffer += chunk

    def feed_end(self) -> None:
        """Signal that the peer has closed its side of the connection."""
        self._source.is_complete = True

    def advance(self) -> Progress:
        """Continue decoding for at most a few milliseconds.

        Raises:
            StreamLayerError: The stream cannot be decrypted or decompressed.
            DecodeError: The message is invalid or truncated.
        """
        try:
            return next(self._run)
        except StopIteration as finished:
            if self._message is None:
                self._message = finished.value
            return Progress.DONE

    def _decode_untrusted(self) -> Generator[Progress, None, StreamMessage]:
        if not self._dialled:
            yield from self._read_label()
        source = yield from self._decrypted()
        kind = (yield from source.read(1))[0]
        if kind == message_types.COMPRESS:
            source = yield from self._expanded(source)
            kind = (yield from source.read(1))[0]
        if kind not in (_REPLIES if self._dialled else _REQUESTS):
            detail = _described(kind, source.buffer, f"type {kind} in a stream")
            raise DecodeError(reasons.UNKNOWN_TYPE, detail)
        reader = _Reader(source)
        match kind:
            case message_types.PING:
                return ping_from_body((yield from reader.unpack()))
            case message_types.ACK:
                return ack_from_body((yield from reader.unpack()))
            case message_types.ERROR:
                return ErrorReply(text(fields_untrusted((yield from reader.unpack()), _ERROR)[0]))
            case message_types.USER:
                return (yield from _user_message(reader))
            case _:
                return (yield from self._push_pull(reader))

    def _read_label(self) -> Generator[Progress]:
        """Consume the label header of an incoming stream, if any, and check the label."""
        found = b""
        source = self._source
        first = yield from source.read(1)
        if first[0] == message_types.LABEL:
            size = (yield from source.read(1))[0]
            if not size:
                raise DecodeError(reasons.BAD_LABEL)
            found = yield from source.read(size)
        else:
            source.buffer[:0] = first
        check_label(
            found,
            expected=self._pool.label.encode(),
            skip_check=self._pool.skip_inbound_label_check,
        )

    def _decrypted(self) -> Generator[Progress, None, _Source]:
        """Return the source of plaintext bytes, decrypting the frame if there is one."""
        source = self._source
        first = yield from source.read(1)
        if first[0] != message_types.ENCRYPT:
            if self._keyring is not None and self._pool.verify_incoming:
                # Only this direction's types count: other protocols, such as length-prefixed RPC,
                # often reply with a zero byte, which as a request would be a ping.
                expected = _REPLIES if self._dialled else _REQUESTS
                is_gossip = first[0] in (*expected, message_types.COMPRESS)
                otherwise = (
                    "the sender has no gossip key"
                    if is_gossip
                    else f"expected gossip, got byte {first[0]:#04x}"
                )
                detail = _described(first[0], source.buffer, otherwise)
                raise StreamLayerError(reasons.NOT_ENCRYPTED, detail)
            source.buffer[:0] = first
            return source
        if self._keyring is None:
            raise StreamLayerError(
                reasons.UNEXPECTEDLY_ENCRYPTED,
                "the stream is encrypted, but the receiver has no gossip key",
            )
        size = int.from_bytes((yield from source.read(_FRAME_HEADER_BYTES - 1)), "big")
        if size > limits.FRAME_BYTES_MAX:
            raise StreamLayerError(reasons.FRAME_TOO_LONG, f"{size} bytes")
        payload = yield from source.read(size)
        aad = frame_header(size) + self._pool.label.encode()
        try:
            plaintext = self._keyring.decrypt_untrusted(payload, aad=aad)
        except DecodeError as error:
            if error.reason in (reasons.BAD_ENCRYPTION, reasons.DECRYPT_FAILED):
                raise StreamLayerError(
                    error.reason, "the sender has a different gossip key"
                ) from error
            raise
        yield Progress.BUSY
        return _Source(is_complete=True, data=plaintext)

    def _expanded(self, source: _Source) -> Generator[Progress, None, _Source]:
        body = yield from _Reader(source).unpack()
        try:
            decoder = LzwDecoder(
                compressed_bytes_from_body(body),
                output_bytes_max=limits.STREAM_EXPANSION_BYTES_MAX,
            )
            while not decoder.advance(codes_max=_CODES_PER_SLICE):
                self._expanded_bytes = len(decoder.output)
                yield Progress.BUSY
        except DecodeError as error:
            raise StreamLayerError(error.reason, "the stream cannot be decompressed") from error
        if not decoder.output:
            raise DecodeError(reasons.EMPTY, "decompressed message is empty")
        return _Source(is_complete=True, data=bytes(decoder.output))

    def _push_pull(self, reader: _Reader) -> Generator[Progress, None, PushPull]:
        header = fields_untrusted((yield from reader.unpack()), _PUSH_PULL)
        node_count, state_bytes, join = i64(header[0]), i64(header[1]), flag(header[2])
        if not 0 <= node_count <= limits.PUSH_PULL_NODES_MAX:
            raise DecodeError(reasons.TOO_MANY_NODES, f"{node_count} nodes")
        if not 0 <= state_bytes <= limits.USER_STATE_BYTES_MAX:
            raise DecodeError(reasons.USER_STATE_TOO_LONG, f"{state_bytes} bytes")
        nodes: list[PushPullNode] = []
        for index in range(node_count):
            if index % _NODES_PER_SLICE == _NODES_PER_SLICE - 1:
                yield Progress.BUSY
            body = yield from reader.unpack()
            try:
                nodes.append(_node(body))
            except DecodeError as error:
                if error.reason not in _SKIPPED_NODE_REASONS:
                    raise
                self.skipped_nodes.append(error)
        user_state = yield from reader.read(state_bytes)
        return PushPull(join, tuple(nodes), user_state)


_SKIPPED_NODE_REASONS: Final = frozenset(
    (reasons.BAD_NAME, reasons.BAD_ADDRESS, reasons.BAD_META, reasons.BAD_VSN)
)


def _described(kind: int, rest: bytearray, otherwise: str) -> str:
    """Describe an unexpected stream, quoting its first line if it is text such as HTTP."""
    line = (bytes([kind]) + rest[:_SHOWN_BYTES]).decode("latin-1").partition("\r\n")[0]
    shown = line.partition("?")[0]  # The query of an HTTP request can have a token.
    return f"expected gossip, got {shown!r}" if line.isascii() and line.isprintable() else otherwise


def _node(body: object) -> PushPullNode:
    values = fields_untrusted(body, _NODE)
    state = i64(values[5])
    if state not in _MEMBER_STATES:
        raise DecodeError(reasons.BAD_STATE, f"state {state}")
    vsn = blob(values[6])
    if len(vsn) not in (0, 6):  # an empty Vsn is left to the version check (section 7)
        raise DecodeError(reasons.BAD_VSN, f"{len(vsn)} versions")
    return PushPullNode(
        name=given_name(values[0]),
        addr=wire_address(values[1]),
        port=u16(values[2]),
        meta=wire_meta(values[3]),
        incarnation=Incarnation(u32(values[4])),
        state=state,
        vsn=vsn,
    )


def _user_message(reader: _Reader) -> Generator[Progress, None, UserMessage | UserRequest]:
    header = fields_untrusted((yield from reader.unpack()), _USER_MESSAGE)
    size, wants_reply = i64(header[0]), flag(header[1])
    if not 0 <= size <= limits.USER_MESSAGE_BYTES_MAX:
        raise DecodeError(reasons.USER_MESSAGE_TOO_LONG, f"{size} bytes")
    payload = yield from reader.read(size)
    return UserRequest(payload) if wants_reply else UserMessage(payload)


class _Reader:
    """Reads msgpack objects and raw bytes from a source that may still be receiving data.

    The unpacker retains a partially read object, so nothing is parsed twice.
    """

    def __init__(self, source: _Source) -> None:
        self._source = source
        self._unpacker: Unpacker = new_unpacker(
            max(limits.STREAM_BYTES_MAX, limits.STREAM_EXPANSION_BYTES_MAX)
        )

    def unpack(self) -> Generator[Progress, None, object]:
        unpack: Callable[[], object] = self._unpacker.unpack
        while True:
            try:
                if self._source.buffer:
                    self._unpacker.feed(self._source.read_all())
                return unpack()
            except OutOfData:
                if self._source.is_complete:
                    raise DecodeError(reasons.STREAM_CUT) from None
            except Exception as error:  # msgpack's decoding errors have no common base class
                raise DecodeError(reasons.BAD_BODY, repr(error)) from error
            yield Progress.NEED_BYTES

    def read(self, count: int) -> Generator[Progress, None, bytes]:
        data = bytearray(cast("bytes", self._unpacker.read_bytes(count)))
        data += yield from self._source.read(count - len(data))
        return bytes(data)
