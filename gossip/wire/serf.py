"""Encodes and decodes Serf messages, including the type byte (gossip protocol, 10).

As in Serf, an empty payload, filter list or key list is encoded as nil, and nil decodes as empty.
Tags, query filters and coordinates are in `serf_values.py`. The push/pull state, which can be
large, is in `serf_state.py`.
"""

from typing import Final

from gossip.errors import DecodeError
from gossip.wire import message_types, reasons
from gossip.wire.body import (
    blob,
    fields_untrusted,
    flag,
    i64,
    items,
    new_unpacker,
    pack,
    text,
    u8,
    u16,
    u32,
    u64,
    unpack_untrusted,
)
from gossip.wire.fields import member_name
from gossip.wire.messages import (
    ConflictResponse,
    JoinIntent,
    KeyRequest,
    KeyResponse,
    LeaveIntent,
    Query,
    QueryResponse,
    Relay,
    SerfMessage,
    SerfState,
    UserEvent,
)
from gossip.wire.schemas import MessageSchema
from gossip.wire.serf_state import decode_state_untrusted, encode_state
from gossip.wire.serf_values import tags_from_map


def _blobs(value: object) -> tuple[bytes, ...]:
    return tuple(map(blob, items(value)))


def _texts(value: object) -> tuple[str, ...]:
    return tuple(map(text, items(value)))


_SCHEMAS: Final[tuple[MessageSchema[SerfMessage], ...]] = (
    MessageSchema(message_types.SERF_LEAVE, LeaveIntent, LTime=u64, Node=member_name, Prune=flag),
    MessageSchema(message_types.SERF_JOIN, JoinIntent, LTime=u64, Node=member_name),
    MessageSchema(
        message_types.SERF_USER_EVENT, UserEvent, LTime=u64, Name=text, Payload=blob, CC=flag
    ),
    MessageSchema(
        message_types.SERF_QUERY,
        Query,
        LTime=u64,
        ID=u32,
        Addr=blob,
        Port=u16,
        SourceNode=member_name,
        Filters=_blobs,
        Flags=u32,
        RelayFactor=u8,
        Timeout=i64,
        Name=text,
        Payload=blob,
    ),
    MessageSchema(
        message_types.SERF_QUERY_RESPONSE,
        QueryResponse,
        LTime=u64,
        ID=u32,
        From=member_name,
        Flags=u32,
        Payload=blob,
    ),
    MessageSchema(message_types.SERF_KEY_REQUEST, KeyRequest, Key=blob),
    MessageSchema(
        message_types.SERF_KEY_RESPONSE,
        KeyResponse,
        Result=flag,
        Message=text,
        Keys=_texts,
        PrimaryKey=text,
    ),
)
_BY_KIND: Final = {schema.kind: schema for schema in _SCHEMAS}
_BY_NUMBER: Final = {schema.number: schema for schema in _SCHEMAS}


def encode_serf(message: SerfMessage) -> bytes:
    """Encode one Serf message, its type byte first."""
    match message:
        case SerfState():
            return b"\x02" + encode_state(message)
        case ConflictResponse():
            return b"\x06" + _conflict_body(message)
        case Relay():
            header = {
                "DestAddr": {"IP": message.dest_addr, "Port": message.dest_port, "Zone": ""},
                "DestName": message.dest_name,
            }
            return b"\x09" + pack(header) + message.inner
        case _:
            return _BY_KIND[type(message)].encode(message)


def decode_serf_untrusted(data: bytes) -> SerfMessage:
    """Decode one Serf message, including its type byte.

    Trailing bytes are ignored, except in a relay message, where they are the message to forward.

    Raises:
        DecodeError: The message is empty, invalid or of an unknown type.
    """
    if not data:
        raise DecodeError(reasons.EMPTY)
    kind, body = data[0], data[1:]
    match kind:
        case message_types.SERF_STATE:
            return decode_state_untrusted(body)
        case message_types.SERF_CONFLICT_RESPONSE:
            return _conflict(body)
        case message_types.SERF_RELAY:
            return _relay(body)
        case _ if kind in _BY_NUMBER:
            return _BY_NUMBER[kind].decode_untrusted(body)
        case _:
            raise DecodeError(reasons.UNKNOWN_TYPE, f"Serf type {kind}")


_CONFLICT: Final = (b"Name", b"Addr", b"Port", b"Tags", b"Status")
_CONFLICT_VSN: Final = (
    b"ProtocolMin",
    b"ProtocolMax",
    b"ProtocolCur",
    b"DelegateMin",
    b"DelegateMax",
    b"DelegateCur",
)
_RELAY: Final = (b"DestAddr", b"DestName")
_UDP_ADDRESS: Final = (b"IP", b"Port")


def _conflict_body(message: ConflictResponse) -> bytes:
    pmin, pmax, pcur, dmin, dmax, dcur = message.vsn
    return pack(
        {
            "Addr": message.addr,
            "DelegateCur": dcur,
            "DelegateMax": dmax,
            "DelegateMin": dmin,
            "Name": message.name,
            "Port": message.port,
            "ProtocolCur": pcur,
            "ProtocolMax": pmax,
            "ProtocolMin": pmin,
            "Status": message.status,
            "Tags": dict(sorted(message.tags.items())),
        }
    )


def _conflict(data: bytes) -> ConflictResponse:
    values = fields_untrusted(unpack_untrusted(data), _CONFLICT + _CONFLICT_VSN)
    return ConflictResponse(
        name=member_name(values[0]),
        addr=blob(values[1]),
        port=u16(values[2]),
        tags=tags_from_map({} if values[3] is None else values[3]),
        status=i64(values[4]),
        vsn=bytes(u8(value) for value in values[5:11]),
    )


def _relay(data: bytes) -> Relay:
    unpacker = new_unpacker(max(len(data), 1))
    unpacker.feed(data)
    try:
        header: object = unpacker.unpack()
    except Exception as error:  # as in `unpack_untrusted`
        raise DecodeError(reasons.BAD_BODY, repr(error)) from error
    address, name = fields_untrusted(header, _RELAY)[:2]
    ip, port = fields_untrusted({} if address is None else address, _UDP_ADDRESS)[:2]
    dest_port = i64(port)
    if not 0 <= dest_port <= 0xFFFF:
        raise DecodeError(reasons.BAD_ADDRESS, f"port {dest_port}")
    return Relay(blob(ip), dest_port, member_name(name), data[unpacker.tell() :])
