"""Encoding of one direction of a TCP stream (gossip protocol, 4 and 6).

[label, from the connecting side only] [encryption frame] message and its trailing data
"""

from collections.abc import Iterator
from typing import assert_never

from gossip.config import PoolConfig
from gossip.wire.body import pack
from gossip.wire.codec import encode_message
from gossip.wire.crypto import ENCRYPTION_OVERHEAD_BYTES, Keyring, NonceSource
from gossip.wire.framing import label_header
from gossip.wire.message_types import ENCRYPT
from gossip.wire.messages import (
    Ack,
    ErrorReply,
    Ping,
    PushPull,
    PushPullNode,
    StreamMessage,
    UserMessage,
    UserRequest,
)

_NODES_PER_SLICE = 256


class StreamEncoder:
    """Encodes TCP messages with the pool's label and encryption."""

    def __init__(
        self,
        pool: PoolConfig,
        keyring: Keyring | None,
        *,
        new_nonce: NonceSource,
    ) -> None:
        self._pool, self._keyring = pool, keyring
        self._new_nonce = new_nonce

    def encode(self, message: StreamMessage, *, dialled: bool) -> Iterator[bytes]:
        """Yield the encoded message in chunks, each after at most a few milliseconds of work.

        Chunks may be empty; callers should yield to the event loop after each. `dialled` is True if
        the local member opened the connection, in which case the label is included.
        """
        if dialled and self._pool.label:
            yield label_header(self._pool.label)
        chunks = _message_chunks(message)
        if self._keyring is None or not self._pool.verify_outgoing:
            yield from chunks
            return
        plaintext = bytearray()
        for chunk in chunks:
            plaintext += chunk
            yield b""
        header = frame_header(len(plaintext) + ENCRYPTION_OVERHEAD_BYTES)
        yield header
        yield self._keyring.encrypt(
            bytes(plaintext), aad=header + self._pool.label.encode(), nonce=self._new_nonce()
        )


def frame_header(payload_bytes: int) -> bytes:
    """Return the type and length header of an encrypted frame, which is also authenticated."""
    return bytes((ENCRYPT,)) + payload_bytes.to_bytes(4, "big")


def _message_chunks(message: StreamMessage) -> Iterator[bytes]:
    match message:
        case Ping() | Ack() | ErrorReply():
            yield encode_message(message)
        case UserMessage(payload):
            yield b"\x08" + pack({"UserMsgLen": len(payload)})
            yield payload
        case UserRequest(payload):
            yield b"\x08" + pack({"UserMsgLen": len(payload), "WantsReply": True})
            yield payload
        case PushPull():
            header = {
                "Join": message.join,
                "Nodes": len(message.nodes),
                "UserStateLen": len(message.user_state),
            }
            yield b"\x06" + pack(header)
            for start in range(0, len(message.nodes), _NODES_PER_SLICE):
                nodes = message.nodes[start : start + _NODES_PER_SLICE]
                yield b"".join(map(_pack_node, nodes))
            if message.user_state:
                yield message.user_state
        case _:
            assert_never(message)


def _pack_node(node: PushPullNode) -> bytes:
    return pack(
        {
            "Addr": node.addr,
            "Incarnation": node.incarnation,
            "Meta": node.meta,
            "Name": node.name,
            "Port": node.port,
            "State": node.state,
            "Vsn": node.vsn,
        }
    )
