"""Encodes and decodes memberlist messages, including the type byte (gossip protocol, 2 and 5).

TCP framing is in `stream_encoder.py` and `stream_decoder.py`, packet layers are in `packet.py`, and
Serf messages are in `serf.py`.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Final, cast

from gossip.errors import DecodeError
from gossip.types import MemberName
from gossip.wire import message_types, reasons
from gossip.wire.body import fields_untrusted, flag, nullable_blob, pack, u16, u32, unpack_untrusted
from gossip.wire.fields import (
    full_vsn,
    given_name,
    member_name,
    wire_address,
    wire_meta,
    wire_source_addr,
)
from gossip.wire.messages import (
    Ack,
    Alive,
    Dead,
    ErrorReply,
    IndirectPing,
    Nack,
    PacketMessage,
    Ping,
    Suspect,
    UserMessage,
    make,
)
from gossip.wire.schemas import MessageSchema

_SUSPECT_FIELDS: Final = {
    "Incarnation": u32,
    "Node": member_name,
    "From": member_name,
    "Refused": flag,
}
_SCHEMAS: Final[tuple[MessageSchema[IndirectPing | Suspect | Alive | Dead | Nack], ...]] = (
    MessageSchema(
        message_types.INDIRECT_PING,
        IndirectPing,
        omits=("SourceAddr", "SourcePort", "SourceNode"),
        SeqNo=u32,
        Target=wire_address,
        Port=u16,
        Node=member_name,
        Nack=flag,
        SourceAddr=wire_source_addr,
        SourcePort=u16,
        SourceNode=member_name,
    ),
    MessageSchema(message_types.SUSPECT, Suspect, omits=("Refused",), **_SUSPECT_FIELDS),
    MessageSchema(
        message_types.ALIVE,
        Alive,
        Incarnation=u32,
        Node=given_name,
        Addr=wire_address,
        Port=u16,
        Meta=wire_meta,
        Vsn=full_vsn,
    ),
    MessageSchema(message_types.DEAD, Dead, omits=("Refused",), **_SUSPECT_FIELDS),
    MessageSchema(message_types.NACK, Nack, SeqNo=u32),
)
_BY_KIND: Final = {schema.kind: schema for schema in _SCHEMAS}
_BY_NUMBER: Final = {schema.number: schema for schema in _SCHEMAS}
_PING: Final = (b"SeqNo", b"Node", b"SourceAddr", b"SourcePort", b"SourceNode")
_ACK: Final = (b"SeqNo", b"Payload")


def encode_message(message: PacketMessage | ErrorReply) -> bytes:
    """Encode one message with its type byte, for a datagram or a compound message part."""
    # Test the most frequent types first.
    if isinstance(message, Ping):
        return encode_ping(message)
    if isinstance(message, Ack):
        return encode_ack(message)
    if isinstance(message, UserMessage):
        return b"\x08" + message.payload
    if isinstance(message, ErrorReply):
        return b"\x0d" + pack({"Error": message.error})
    return _BY_KIND[type(message)].encode(message)


def decode_message_untrusted(data: bytes) -> PacketMessage:
    """Decode one message whose outer layers are removed. Trailing bytes are ignored.

    Raises:
        DecodeError: The message is empty or invalid, or its type is not allowed in datagrams.
    """
    if not data:
        raise DecodeError(reasons.EMPTY)
    kind, body = data[0], data[1:]
    if kind == message_types.PING:
        return ping_from_body(unpack_untrusted(body))
    if kind == message_types.ACK:
        return ack_from_body(unpack_untrusted(body))
    if kind == message_types.USER:
        return UserMessage(body)
    if kind not in _BY_NUMBER:
        raise DecodeError(reasons.UNKNOWN_TYPE, f"message type {kind} is not valid in a packet")
    return _BY_NUMBER[kind].decode_untrusted(body)


def ping_from_body(body: object) -> Ping:
    """Validate an unpacked ping body and return the `Ping`."""
    seq_no, node, source_addr, source_port, source_node = fields_untrusted(body, _PING)
    return make(
        Ping,
        (
            u32(seq_no),
            member_name(node),
            wire_source_addr(source_addr),
            u16(source_port),
            member_name(source_node),
        ),
    )


def ack_from_body(body: object) -> Ack:
    """Validate an unpacked ack body and return the `Ack`."""
    seq_no, payload = fields_untrusted(body, _ACK)
    return make(Ack, (u32(seq_no), nullable_blob(payload)))


# Even idle members send pings and acks constantly (gossip protocol, 5). They are assembled from
# cached fragments, because most of a member's pings differ only in the sequence number.

_NUMBER: Final = b"\xa5SeqNo"


def encode_ping(ping: Ping) -> bytes:
    """Encode a ping, type byte first."""
    seq_no, target, addr, port, node = ping
    head, source = _ping_fragments(addr, node, port)
    return head + _packed_name(target) + _NUMBER + pack(seq_no) + source


def encode_ack(ack: Ack) -> bytes:
    """Encode an ack, type byte first."""
    seq_no, payload = ack
    return b"\x02\x82\xa7Payload" + pack(payload) + _NUMBER + pack(seq_no)


@lru_cache(maxsize=4096)
def _ping_fragments(addr: bytes, node: MemberName, port: int) -> tuple[bytes, bytes]:
    """Return the encoded ping bytes before the target's name and after the sequence number."""
    given = {"SourceAddr": addr, "SourceNode": node, "SourcePort": port}
    fields = {key: value for key, value in given.items() if value}
    return b"\x00" + bytes((0x82 + len(fields),)) + b"\xa4Node", pack(fields)[1:]


_packed_name: Final = cast("Callable[[MemberName], bytes]", lru_cache(maxsize=16384)(pack))
