"""The UDP socket: reads datagrams in bounded batches and sends them without blocking."""

import asyncio
import socket
from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from gossip.driver.drops import DropLog
from gossip.driver.sockets import AddressFamily, enable_icmp_errors, is_drained, next_refusal
from gossip.types import Address
from gossip.wire import PacketCodec
from gossip.wire.limits import DATAGRAM_BYTES_MAX
from gossip.wire.messages import PacketMessage

BATCH_DATAGRAMS_MAX: Final = 64
BATCH_S_MAX: Final = 0.005
"""Time limit per batch, because crafted datagrams can be expensive to decode."""


class PacketSocket:
    """Sends and receives gossip datagrams until it is closed.

    `receive` is called for each message, `refused` for each ICMP port unreachable error, and
    `finish_batch` after each batch. Datagrams beyond a full batch wait for the next loop iteration,
    so a flood cannot starve timers and streams.
    """

    def __init__(
        self,
        sock: socket.socket,
        family: AddressFamily,
        codec: PacketCodec,
        *,
        receive: Callable[[PacketMessage, Address], None],
        refused: Callable[[Address], None],
        finish_batch: Callable[[], None],
        counters: Counter[str],
        drops: DropLog,
    ) -> None:
        self._sock, self._family, self._codec = sock, family, codec
        self._receive, self._refused, self._finish_batch = receive, refused, finish_batch
        self._counters, self._drops = counters, drops
        self.source_keys = SourceKeys()
        """The encryption key last used by each source address."""
        self._buffer = memoryview(bytearray(DATAGRAM_BYTES_MAX))
        self._loop = asyncio.get_running_loop()
        self._is_open = True
        # uvloop stops reading a socket at its first error. There, only timeouts reveal a crash.
        if isinstance(self._loop, asyncio.BaseEventLoop):
            enable_icmp_errors(sock)
        self._loop.add_reader(sock, self._read_batch)

    def send(self, to: Address, parts: Sequence[bytes], *, crc: bool) -> None:
        """Send one datagram. Send errors are counted, not raised."""
        if not self._is_open:
            return
        if not self._family.reaches(to.host) or not to.port:
            self._counters["send_errors.unreachable"] += 1
            return
        datagram = self._codec.encode(parts, crc=crc)
        try:
            try:
                self._sock.sendto(datagram, self._family.to_sockaddr(to))
            except OSError:
                # An ICMP error for an earlier datagram is reported here, as for a closed port or a
                # dead host. This datagram has not been sent yet.
                self._sock.sendto(datagram, self._family.to_sockaddr(to))
        except BlockingIOError:
            self._counters["send_errors.full"] += 1
        except OSError:
            self._counters["send_errors.refused"] += 1
        else:
            self._counters["packets_out"] += 1
            self._counters["bytes_out"] += len(datagram)

    def close(self) -> None:
        """Stop reading and close the socket."""
        if self._is_open:
            self._is_open = False
            self._loop.remove_reader(self._sock)
            self._sock.close()

    def _read_batch(self) -> None:
        batch_ends_at = self._loop.time() + BATCH_S_MAX
        # The loop also wakes us for ICMP errors, in which case there may be nothing to read.
        has_reports = True
        for number in range(BATCH_DATAGRAMS_MAX):
            try:
                size, sockaddr = self._sock.recvfrom_into(self._buffer)
            except BlockingIOError:
                break
            except OSError:
                # An error from an earlier send is reported here. The socket still works.
                self._counters["receive_errors"] += 1
                has_reports = True
                continue
            has_reports = False
            self._handle_datagram(bytes(self._buffer[:size]), self._family.from_sockaddr(sockaddr))
            if not self._is_open:
                return
            # Usually only one datagram is queued, and asking is cheaper than a BlockingIOError.
            # It is checked once per batch. An empty datagram looks like none, and is read in the
            # next loop iteration.
            if not number and is_drained(self._sock):
                break
            if self._loop.time() > batch_ends_at:
                break
        if has_reports:
            self._read_refusals()
        self._finish_batch()

    def _read_refusals(self) -> None:
        refused: dict[Address, None] = {}
        for _ in range(BATCH_DATAGRAMS_MAX):
            try:
                address = next_refusal(self._sock, self._family)
            except OSError:
                break  # the error queue is empty or unsupported
            if address is not None:
                self._counters["packets_refused"] += 1
                refused[address] = None
        for address in refused:
            if self._is_open:
                self._refused(address)

    def _handle_datagram(self, datagram: bytes, source: Address) -> None:
        self._counters["packets_in"] += 1
        self._counters["bytes_in"] += len(datagram)
        decoded = self._codec.decode_untrusted(datagram)
        if decoded.messages:
            self.source_keys.record(source, decoded.key)
        for message in decoded.messages:
            self._receive(message, source)
        if decoded.drops:
            now = self._loop.time()
            for drop in decoded.drops:
                self._drops.record(drop.reason, now=now, source=source, detail=str(drop))


# Tracking the key that each member uses shows the progress of enabling encryption or of a key
# rotation.

ADDRESSES_MAX: Final = 65536
"""Maximum source addresses tracked, as they can be spoofed.

The least recently changed is evicted.
"""


class SourceKeys:
    """The key that decrypted the last packet from each address, or None for plaintext."""

    def __init__(self) -> None:
        self._last: OrderedDict[Address, bytes | None] = OrderedDict()

    def record(self, source: Address, key: bytes | None) -> None:
        """Record the key of a valid packet from `source`."""
        if self._last.get(source, b"") == key:
            return
        self._last[source] = key
        self._last.move_to_end(source)
        if len(self._last) > ADDRESSES_MAX:
            self._last.popitem(last=False)

    def key(self, source: Address) -> bytes | None:
        """Return the key of the last packet from `source`, or None if plaintext or unknown."""
        return self._last.get(source)
