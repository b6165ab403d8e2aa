"""Datagrams: all layers of a UDP packet (gossip protocol, 1 and 4).

[label] [encryption] [checksum] [compress] [compound] message
"""

from collections.abc import Sequence

from msgspec import Struct

from gossip.config import PoolConfig
from gossip.errors import DecodeError
from gossip.wire import limits, message_types, reasons
from gossip.wire.body import unpack_untrusted
from gossip.wire.codec import decode_message_untrusted
from gossip.wire.crypto import ENCRYPTION_OVERHEAD_BYTES, Keyring, NonceSource
from gossip.wire.framing import (
    add_crc,
    check_label,
    compressed_bytes_from_body,
    join_parts,
    label_header,
    split_compound_untrusted,
    split_label_untrusted,
    strip_crc_untrusted,
)
from gossip.wire.lzw import decompress_untrusted
from gossip.wire.messages import PacketMessage


class DecodedPacket(Struct, frozen=True):
    """The valid messages of one datagram, in order, and the errors for any dropped parts."""

    messages: list[PacketMessage]
    drops: list[DecodeError]
    key: bytes | None = None
    """The key that decrypted the datagram, or None for plaintext."""


class PacketCodec:
    """Encodes and decodes the datagrams of one pool.

    The keyring is shared with the caller, so key changes apply from the next packet.
    """

    def __init__(
        self,
        pool: PoolConfig,
        keyring: Keyring | None,
        *,
        new_nonce: NonceSource,
    ) -> None:
        self._pool, self._keyring = pool, keyring
        self._new_nonce = new_nonce
        self._label = pool.label.encode()
        self._label_header = label_header(pool.label)

    def room_bytes(self, udp_buffer_bytes: int) -> int:
        """Return the space in a datagram of this size after label and encryption overhead."""
        encrypts = self._keyring is not None and self._pool.verify_outgoing
        overhead = ENCRYPTION_OVERHEAD_BYTES if encrypts else 0
        return udp_buffer_bytes - len(self._label_header) - overhead

    def encode(self, parts: Sequence[bytes], *, crc: bool) -> bytes:
        """Build a datagram from 1 to 255 encoded messages."""
        packet = join_parts(parts)
        if crc:
            packet = add_crc(packet)
        if self._keyring is not None and self._pool.verify_outgoing:
            packet = self._keyring.encrypt(packet, aad=self._label, nonce=self._new_nonce())
        return self._label_header + packet

    def decode_untrusted(self, datagram: bytes) -> DecodedPacket:
        """Decode a datagram. Errors are returned in `drops` and never raised."""
        decoded = DecodedPacket([], [])
        try:
            opened, key = self._open_untrusted(datagram)
            decoded = DecodedPacket([], [], key)
            packet = strip_crc_untrusted(opened)
            if packet and packet[0] not in (message_types.COMPOUND, message_types.COMPRESS):
                decoded.messages.append(decode_message_untrusted(packet))
                return decoded
        except DecodeError as error:
            decoded.drops.append(error)
            return decoded
        _Unwrapping(decoded).unwrap_untrusted(packet, layers=0, is_expanded=False)
        return decoded

    def _open_untrusted(self, datagram: bytes) -> tuple[bytes, bytes | None]:
        """Remove a datagram's label and decrypt it, and return the packet and the key used.

        The key is None if the datagram was not decrypted.
        """
        label, packet = split_label_untrusted(datagram)
        if label or self._label:
            check_label(label, expected=self._label, skip_check=self._pool.skip_inbound_label_check)
        if self._keyring is None:
            return packet, None
        try:
            return self._keyring.open_untrusted(packet, aad=self._label)
        except DecodeError:
            if self._pool.verify_incoming:
                raise
            return packet, None


class _Unwrapping:
    """Unwraps the nested layers of one packet, enforcing the per-packet limits (14.3)."""

    def __init__(self, decoded: DecodedPacket) -> None:
        self._decoded = decoded
        self._parts_left = limits.PACKET_PARTS_MAX

    def unwrap_untrusted(self, packet: bytes, *, layers: int, is_expanded: bool) -> None:
        kind = packet[0] if packet else None
        try:
            if kind not in (message_types.COMPOUND, message_types.COMPRESS):
                self._decoded.messages.append(decode_message_untrusted(packet))
                return
            if layers == limits.PACKET_LAYERS_MAX:
                raise DecodeError(reasons.TOO_MANY_LAYERS)
            if kind == message_types.COMPOUND:
                self._unwrap_compound(packet, layers=layers + 1, is_expanded=is_expanded)
                return
            if is_expanded:
                raise DecodeError(reasons.TOO_MANY_LAYERS, "compress inside compress")
            expanded = _expand_untrusted(packet)
        except DecodeError as error:
            self._decoded.drops.append(error)
            return
        self.unwrap_untrusted(expanded, layers=layers + 1, is_expanded=True)

    def _unwrap_compound(self, packet: bytes, *, layers: int, is_expanded: bool) -> None:
        parts, is_truncated = split_compound_untrusted(packet)
        if is_truncated:
            self._decoded.drops.append(DecodeError(reasons.COMPOUND_CUT))
        for part in parts:
            if not self._parts_left:
                raise DecodeError(reasons.TOO_MANY_PARTS)
            self._parts_left -= 1
            if part:
                self.unwrap_untrusted(part, layers=layers, is_expanded=is_expanded)
            else:
                self._decoded.drops.append(DecodeError(reasons.EMPTY_PART))


def _expand_untrusted(packet: bytes) -> bytes:
    expanded = decompress_untrusted(
        compressed_bytes_from_body(unpack_untrusted(packet[1:])),
        output_bytes_max=limits.PACKET_EXPANSION_BYTES_MAX,
    )
    if not expanded:
        raise DecodeError(reasons.EMPTY, "decompressed message is empty")
    return expanded
