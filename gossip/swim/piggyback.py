"""Builds datagrams and piggybacks rumors in their remaining space (9.2, 9.3).

This module accounts for sizes and overheads. Callers choose the recipients.
"""

from typing import Final

from gossip.config import GossipConfig
from gossip.swim.broadcasts import retransmit_limit
from gossip.swim.context import SwimContext
from gossip.swim.delegate import UserRumors
from gossip.swim.effects import SendPacket
from gossip.swim.events import Emit
from gossip.swim.table import MemberEntry
from gossip.swim.versions import PMAX_CRC, pmax
from gossip.types import Address
from gossip.wire.codec import encode_message
from gossip.wire.framing import (
    COMPOUND_OVERHEAD_BYTES,
    CRC_OVERHEAD_BYTES,
    PART_OVERHEAD_BYTES,
    label_header,
)
from gossip.wire.limits import COMPOUND_PARTS_MAX
from gossip.wire.messages import (
    Ack,
    Alive,
    Dead,
    IndirectPing,
    Nack,
    PacketMessage,
    Ping,
    Suspect,
    make,
)

_USER_TYPE = b"\x08"
_USER_PART_BYTES = PART_OVERHEAD_BYTES + len(_USER_TYPE)


def packet_room_bytes(config: GossipConfig, *, keyring_overhead_bytes: int) -> int:
    """Return the bytes available in a datagram for compound message parts and their lengths."""
    header_bytes = len(label_header(config.pool.label)) + CRC_OVERHEAD_BYTES
    overhead_bytes = header_bytes + COMPOUND_OVERHEAD_BYTES + keyring_overhead_bytes
    return config.swim.udp_buffer_bytes - overhead_bytes


def user_rumor_bytes_max(room_bytes: int) -> int:
    """Return the size of the largest user message that fits in `room_bytes`."""
    return room_bytes - _USER_PART_BYTES


class PacketBuilder:
    """Combines messages with piggybacked rumors and emits `SendPacket` requests."""

    def __init__(
        self, context: SwimContext, user_rumors: UserRumors, *, room_bytes: int, emit: Emit
    ) -> None:
        self._room_bytes = room_bytes
        self.rumor_bytes_max: Final = room_bytes - PART_OVERHEAD_BYTES
        """Size of the largest alive, suspect or dead message that fits in a packet."""
        self._retransmit_mult = context.config.swim.retransmit_mult
        self._table, self._rumors, self._user_rumors = context.table, context.rumors, user_rumors
        self._backlog = context.backlog
        self._emit = emit

    def send(self, to: Address, message: Ping | IndirectPing | Ack | Nack) -> None:
        """Send a message, piggybacking as many rumors as fit if `to` is a member's address."""
        body = encode_message(message)
        if not (self._backlog.count and self._table.has_address(to)):
            self._emit(make(SendPacket, (to, (body,), False, message)))
            return
        room_bytes = self._room_bytes - PART_OVERHEAD_BYTES - len(body)
        rumors = self._draw(to, room_bytes, COMPOUND_PARTS_MAX - 1)
        self._emit(SendPacket(to, (body, *rumors), message=message))

    def send_exactly(self, to: MemberEntry, *messages: PacketMessage) -> None:
        """Send `messages` to a member in one packet, without piggybacked rumors."""
        self.send_encoded(to, tuple(map(encode_message, messages)))

    def send_encoded(self, to: MemberEntry, parts: tuple[bytes, ...]) -> None:
        """Do the same as `send_exactly` for messages that are already encoded."""
        self._emit(SendPacket(to.address, parts, crc=pmax(to.vsn) >= PMAX_CRC))

    def send_state(self, to: Address, message: Alive | Suspect | Dead) -> None:
        """Send one alive, suspect or dead message. `to` need not be a member's address."""
        self._emit(SendPacket(to, (encode_message(message),)))

    def send_rumors(self, to: MemberEntry) -> None:
        """Send a packet of rumors to a member, if there are any for it."""
        rumors = self._draw(to.address, self._room_bytes, COMPOUND_PARTS_MAX)
        if rumors:
            self._emit(SendPacket(to.address, tuple(rumors), crc=pmax(to.vsn) >= PMAX_CRC))

    def _draw(self, to: Address, room_bytes: int, count_max: int) -> list[bytes]:
        if not self._backlog.count:
            return []
        if self._user_rumors.has_urgent:
            first = self._draw_user(to, room_bytes, count_max)
            room_bytes -= sum(map(len, first)) + PART_OVERHEAD_BYTES * len(first)
            return first + self._draw_swim(to, room_bytes, count_max - len(first))
        first = self._draw_swim(to, room_bytes, count_max)
        room_bytes -= sum(map(len, first)) + PART_OVERHEAD_BYTES * len(first)
        return first + self._draw_user(to, room_bytes, count_max - len(first))

    def _draw_swim(self, to: Address, room_bytes: int, count_max: int) -> list[bytes]:
        return self._rumors.draw(
            room_bytes=room_bytes,
            overhead_bytes=PART_OVERHEAD_BYTES,
            limit=retransmit_limit(self._retransmit_mult, len(self._table)),
            count_max=count_max,
            to=to,
            others_present=self._table.others_present,
        )

    def _draw_user(self, to: Address, room_bytes: int, count_max: int) -> list[bytes]:
        if room_bytes <= _USER_PART_BYTES or count_max <= 0:
            return []
        payloads = self._user_rumors.draw(
            room_bytes=room_bytes,
            overhead_bytes=_USER_PART_BYTES,
            count_max=count_max,
            to=to,
            others_present=self._table.others_present,
        )
        return [_USER_TYPE + payload for payload in payloads]
