"""The client side of an HTTP/2 connection that keeps working during a graceful shutdown.

A server that drains connections sends GOAWAY and then completes the requests in progress (RFC 9113,
section 6.8). The `h2` library rejects every frame after a GOAWAY, so it is not given that frame.
"""

from collections.abc import Iterator
from typing import Final

import h2.config
import h2.events
import h2.exceptions

from svcmesh.net.http2 import Http2State

_HEADER_BYTES: Final = 9
_GOAWAY: Final = 7


class Http2Client(Http2State):
    """An HTTP/2 client connection. Pass received data to `events` instead of `receive_data`."""

    def __init__(self) -> None:
        # Go's client is less strict about response headers than `h2`.
        super().__init__(h2.config.H2Configuration(validate_inbound_headers=False))
        self._unparsed = bytearray()

    def events(self, data: bytes) -> Iterator[h2.events.Event]:
        """Yield the events that `data` causes. More can follow `ConnectionTerminated`.

        Raises:
            H2Error: The data is not valid HTTP/2.
        """
        unparsed = self._unparsed
        unparsed += data
        while len(unparsed) >= _HEADER_BYTES:
            payload_bytes = int.from_bytes(unparsed[:3])
            if payload_bytes > self.max_inbound_frame_size:
                raise h2.exceptions.FrameTooLargeError
            end = _HEADER_BYTES + payload_bytes
            if len(unparsed) < end:
                return
            frame = bytes(unparsed[:end])
            del unparsed[:end]
            if frame[3] == _GOAWAY:
                event = h2.events.ConnectionTerminated()
                event.last_stream_id = int.from_bytes(frame[9:13]) & 0x7FFFFFFF
                event.error_code = int.from_bytes(frame[13:17])
                yield event
            else:
                yield from self.receive_data(frame)
