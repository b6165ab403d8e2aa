"""Estimates the packets and bytes that messages use: UDP if they fit, otherwise TCP."""

from dataclasses import dataclass
from typing import Final

DATAGRAM_BYTES_MAX: Final = 1202
UDP_HEADERS_BYTES: Final = 28
TCP_HEADERS_BYTES: Final = 52
"""IP and TCP headers of one segment, with the usual options."""
TCP_SEGMENT_BYTES: Final = 1400
TCP_EMPTY_SEGMENTS: Final = 6
"""Segments used to open, acknowledge and close a connection."""


@dataclass(slots=True)
class Traffic:
    """Counts of packets sent and their bytes, including IP and transport headers."""

    packets: int = 0
    bytes: int = 0

    def count(self, size_bytes: int, *, times: int = 1) -> None:
        """Add the packets and bytes for a message of `size_bytes` that is sent `times` times."""
        if size_bytes <= DATAGRAM_BYTES_MAX:
            self.packets += times
            self.bytes += times * (size_bytes + UDP_HEADERS_BYTES)
        else:
            segments = -(-size_bytes // TCP_SEGMENT_BYTES) + TCP_EMPTY_SEGMENTS
            self.packets += times * segments
            self.bytes += times * (size_bytes + segments * TCP_HEADERS_BYTES)
