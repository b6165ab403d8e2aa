"""Encoding and decoding of the memberlist and Serf wire formats, without I/O or clocks.

`PacketCodec` handles datagrams, `StreamEncoder` and `StreamDecoder` TCP, and `Keyring` encryption.
The functions handle single messages. For any input, decoding either returns a message or reports a
`DecodeError`.
"""

from gossip.wire.codec import decode_message_untrusted, encode_message
from gossip.wire.crypto import ENCRYPTION_OVERHEAD_BYTES, NONCE_BYTES, Keyring, NonceSource
from gossip.wire.packet import DecodedPacket, PacketCodec
from gossip.wire.serf import decode_serf_untrusted, encode_serf
from gossip.wire.serf_values import (
    decode_coordinate_untrusted,
    decode_filter_untrusted,
    decode_tags_untrusted,
    encode_coordinate,
    encode_filter,
    encode_tags,
)
from gossip.wire.stream_decoder import Progress, StreamDecoder, StreamLayerError
from gossip.wire.stream_encoder import StreamEncoder

__all__ = [
    "ENCRYPTION_OVERHEAD_BYTES",
    "NONCE_BYTES",
    "DecodedPacket",
    "Keyring",
    "NonceSource",
    "PacketCodec",
    "Progress",
    "StreamDecoder",
    "StreamEncoder",
    "StreamLayerError",
    "decode_coordinate_untrusted",
    "decode_filter_untrusted",
    "decode_message_untrusted",
    "decode_serf_untrusted",
    "decode_tags_untrusted",
    "encode_coordinate",
    "encode_filter",
    "encode_message",
    "encode_serf",
    "encode_tags",
]
