"""Non-blocking IPv4 sockets that behave like those of Linux.

Agents tell a dead process from a dead host by ICMP errors, TCP resets and retransmissions, so these
are modeled. Bandwidth, flow control and the MTU are not.
"""

import errno
import os
import socket
import struct
import termios
from collections import deque
from socket import AF_INET, IPPROTO_IP, IPPROTO_TCP, SOCK_DGRAM, SOCK_STREAM, SOL_SOCKET

from tests.simulation.kernel.network import LAN_DELAY_S, TCP, UDP, network
from tests.simulation.kernel.scheduler import scheduler

FIRST_FD = 1_000_000
"""Above the descriptors of all real files."""
UDP_HEADER_BYTES, TCP_HEADER_BYTES, SEGMENT_BYTES = 28, 40, 1460
QUEUED_DATAGRAMS_MAX = 256

# Linux's constants and default settings.
IP_RECVERR, SO_EE_ORIGIN_ICMP = 11, 2
SYN_RETRIES, DATA_RETRIES, ORPHAN_RETRIES = 6, 15, 8
RETRANSMIT_S_MIN, RETRANSMIT_S_MAX = 0.2, 120.0
TCP_INFO = struct.Struct("=4xB63xI48xQ20x")
"""`tcpi_backoff`, `tcpi_rtt` and `tcpi_bytes_acked` in `struct tcp_info`."""

FIN, RST = object(), object()


def os_error(number):
    return OSError(number, os.strerror(number))


def ephemeral_port():
    return 32768 + scheduler.next_number() % 28000


class Socket:
    """Replaces `socket.socket`. A test passes `host` to get a socket that no process owns."""

    family, proto = AF_INET, 0

    def __new__(cls, family=AF_INET, type=SOCK_STREAM, proto=0, **_):
        if family != AF_INET:
            raise os_error(errno.EAFNOSUPPORT)
        if cls is Socket:
            return super().__new__(UdpSocket if type == SOCK_DGRAM else TcpSocket)
        return super().__new__(cls)

    def __init__(self, family=None, type=None, proto=0, *, host=None, process=None):
        self.process = process if host else scheduler.process
        self.host = host or self.process.host
        self.fd = FIRST_FD + scheduler.next_number()
        self.local = self.remote = None
        self.received = deque()
        self.options = {}
        self.is_closed = self.is_connecting = False
        self.on_ready = {}
        """The callback of each selector that has watched this socket."""
        """Called with the socket when it may have become readable or writable."""
        if self.process:
            self.process.sockets[self.fd] = self

    def __hash__(self):
        return self.fd

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def fileno(self):
        return -1 if self.is_closed else self.fd

    def setblocking(self, is_blocking):
        assert not is_blocking, "blocking sockets are not simulated"

    def gettimeout(self):
        return 0

    def getsockname(self):
        return self.local or ("0.0.0.0", 0)

    def getpeername(self):
        if not self.remote:
            raise os_error(errno.ENOTCONN)
        return self.remote

    def setsockopt(self, level, option, value):
        self.options[level, option] = value

    def getsockopt(self, level, option, size=0):
        return self.options.get((level, option), 0)

    def bind(self, address):
        ip, port = address
        if ip != "0.0.0.0" and not self.host.has_address(ip):
            raise os_error(errno.EADDRNOTAVAIL)
        if self.host.find_socket(self.type, ip, port):
            raise os_error(errno.EADDRINUSE)
        while not port or self.host.find_socket(self.type, ip, port):
            port = ephemeral_port()
        self.local = ip, port
        self.host.bound[self.type, ip, port] = self

    def close(self):
        self.is_closed, self.on_ready = True, {}
        if self.process:
            self.process.sockets.pop(self.fd, None)
        key = (self.type, *self.getsockname())
        if self.host.bound.get(key) is self:
            del self.host.bound[key]

    def recv_into(self, buffer):
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def _source_ip(self, destination_ip):
        if self.local and self.local[0] != "0.0.0.0":
            return self.local[0]
        return "127.0.0.1" if destination_ip.startswith("127.") else self.host.ip

    def _next_received(self):
        if not self.received:
            raise BlockingIOError
        return self.received.popleft()

    def _notify(self):
        for on_ready in self.on_ready.values():
            on_ready(self)


class UdpSocket(Socket):
    type = SOCK_DGRAM

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self._refused = deque()
        """The error queue: destinations that responded with ICMP port unreachable."""

    def is_readable(self):
        return self.received or self._refused

    def connect(self, address):
        self.remote = address
        if not self.local:
            self.bind((self._source_ip(address[0]), 0))

    def send(self, data):
        return self.sendto(data, self.remote)

    def sendto(self, data, address):
        if not self.local:
            self.bind(("0.0.0.0", 0))
        source = self._source_ip(address[0]), self.local[1]
        if target := network.route(self.host, source[0], *address, UDP, (source, address)):
            arrives_at = scheduler.now + network.delay_s(self.host, target)
            network.send(arrives_at, address, self._deliver, target, bytes(data), source, address)
        elif network.is_rejected(self.host, address[0]):
            scheduler.after(LAN_DELAY_S, self._report_refusal, address)
        return len(data)

    def _deliver(self, target, data, source, address):
        if not (target.is_up and network.fits(self.host, target, len(data) + UDP_HEADER_BYTES)):
            return
        if receiver := target.find_socket(SOCK_DGRAM, *address):
            if len(receiver.received) < QUEUED_DATAGRAMS_MAX:
                receiver.received.append((data, source))
                receiver._notify()
        elif network.route(target, address[0], source[0], 0, None, (source, address)):
            self._report_refusal(address)

    def _report_refusal(self, address):
        if self.options.get((IPPROTO_IP, IP_RECVERR)):
            self._refused.append(address)
            self._notify()

    def recv(self, size):
        return self._next_received()[0]

    def recvfrom(self, size):
        return self._next_received()

    def recvfrom_into(self, buffer):
        data, source = self._next_received()
        buffer[: len(data)] = data
        return len(data), source

    def recvmsg(self, size, ancillary_size, flags=0):
        assert int(flags) & int(socket.MSG_ERRQUEUE), "recvmsg is simulated only for errors"
        if not self._refused:
            raise BlockingIOError
        error = struct.pack("=IB", errno.ECONNREFUSED, SO_EE_ORIGIN_ICMP)
        return b"", [(IPPROTO_IP, IP_RECVERR, error)], 0, self._refused.popleft()


class TcpSocket(Socket):
    type = SOCK_STREAM

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.is_at_end = False
        """Whether nothing more will be received."""
        self.sent_bytes = self.acked_bytes = 0
        self._boot_count = self.host.boot_count
        self._peer = None
        self._server_port = 0
        """Firewall rules match this port in both directions."""
        self._unsent = []
        self._error = self._retransmit_count = 0
        self._rtt_s = self._last_arrival_at = 0.0
        self._is_listening = self._is_retransmitting = self._is_broken = False

    def is_readable(self):
        return self.received or self.is_at_end

    def setsockopt(self, level, option, value):
        super().setsockopt(level, option, value)
        # Programs set this option last when they enable keepalive.
        if (level, option) == (IPPROTO_TCP, socket.TCP_KEEPCNT):
            scheduler.after(self.options[IPPROTO_TCP, socket.TCP_KEEPIDLE], self._keep_alive, 0)

    def getsockopt(self, level, option, size=0):
        if (level, option) == (SOL_SOCKET, socket.SO_ERROR):
            error, self._error = self._error, 0
            return error
        if (level, option) == (IPPROTO_TCP, socket.TCP_INFO):
            rtt_us = int(self._rtt_s * 1e6)
            return TCP_INFO.pack(self._retransmit_count, rtt_us, self.acked_bytes)[:size]
        return super().getsockopt(level, option)

    def listen(self, backlog=0):
        self._is_listening = True

    def accept(self):
        accepted = self._next_received()
        return accepted, accepted.remote

    def connect(self, address):
        self.local = self._source_ip(address[0]), ephemeral_port()
        self.remote, self._server_port = tuple(address), address[1]
        self.is_connecting = True
        self._send_syn(0)
        raise BlockingIOError

    def getpeername(self):
        if self.is_connecting:
            raise os_error(errno.ENOTCONN)
        return super().getpeername()

    def send(self, data):
        if self._is_broken or self.is_closed:
            raise os_error(self._error or errno.EPIPE)
        if data:
            self.sent_bytes += len(data)
            self._queue(bytes(data))
        return len(data)

    def sendmsg(self, buffers):
        return self.send(b"".join(buffers))

    def recv(self, size, flags=0):
        if not self.received:
            if self._error:
                raise os_error(self.getsockopt(SOL_SOCKET, socket.SO_ERROR))
            if not self.is_at_end:
                raise BlockingIOError
        data = b"".join(self.received)
        if not (flags and flags & socket.MSG_PEEK):
            self.received.clear()
            if len(data) > size:
                self.received.append(data[size:])
        return data[:size]

    def shutdown(self, how):
        self._queue(FIN)

    def close(self):
        if self.is_closed:
            return
        super().close()
        if self._is_listening:
            for unaccepted in self.received:
                unaccepted.close()
        elif self._peer:
            self._queue(RST if self.received else FIN)

    def _is_gone(self):
        return self.is_closed or self._is_broken or self._boot_count != self.host.boot_count

    def _find_path(self):
        """Return the host that packets reach, or None, and whether its replies come back."""
        here, there, port = self.local[0], self.remote[0], self._server_port
        flow = self.local, self.remote
        target = network.route(self.host, here, there, port, TCP, flow)
        return target, target and network.route(target, there, here, port, TCP, flow) is self.host

    def _send_syn(self, retries):
        if self._is_gone():
            return
        target, gets_reply = self._find_path()
        if gets_reply and not network.drops_connections(self.host, target, self.remote[1]):
            self._rtt_s = 2 * network.delay_s(self.host, target)
            network.send(scheduler.now + self._rtt_s, self.remote, self._establish, target)
        elif network.is_rejected(self.host, self.remote[0]):
            scheduler.after(LAN_DELAY_S, self._fail, errno.ECONNREFUSED)
        elif retries > SYN_RETRIES:
            self._fail(errno.ETIMEDOUT)
        else:
            scheduler.after(2**retries, self._send_syn, retries + 1)

    def _establish(self, target):
        listener = target.find_socket(SOCK_STREAM, *self.remote)
        if self._is_gone() or not target.is_up:
            scheduler.after(1, self._send_syn, 1)
        elif not (listener and listener._is_listening):
            self._fail(errno.ECONNREFUSED)
        else:
            peer = self._peer = TcpSocket(host=target, process=listener.process)
            peer._peer, peer.local, peer.remote = self, self.remote, self.local
            peer._server_port, peer._rtt_s = self._server_port, self._rtt_s
            listener.received.append(peer)
            listener._notify()
            if self.process and target is not self.host:
                self.process.dialed_at.setdefault(self._server_port, scheduler.now)
            self.is_connecting = False
            if self._unsent:
                self._transmit()
            self._notify()

    def _queue(self, segment):
        self._unsent.append(segment)
        if not self._is_retransmitting and not self.is_connecting:
            self._transmit()

    def _transmit(self):
        if self._is_broken or self._boot_count != self.host.boot_count:
            return
        target, gets_reply = self._find_path()
        if target and network.wan_mtu and not network.fits(self.host, target, self._packet_bytes()):
            target = gets_reply = None
        if target:
            # Segments arrive in order, although their delays differ.
            at = max(self._last_arrival_at, scheduler.now + network.delay_s(self.host, target))
            segments, self._unsent, self._last_arrival_at = self._unsent, [], at
            acked_bytes = self.sent_bytes if gets_reply else None
            network.send(at, self.remote, self._deliver, target, segments, acked_bytes)
        if gets_reply:
            self._is_retransmitting, self._retransmit_count = False, 0
        elif self._retransmit_count >= (ORPHAN_RETRIES if self.is_closed else DATA_RETRIES):
            self._fail(errno.ETIMEDOUT)
        else:
            limit_ms = self.options.get((IPPROTO_TCP, socket.TCP_USER_TIMEOUT))
            if limit_ms and not self._is_retransmitting:
                scheduler.after(limit_ms / 1000, self._fail_unless_acked, self.sent_bytes)
            self._retransmit_count += self._is_retransmitting
            self._is_retransmitting = True
            timeout_s = (RETRANSMIT_S_MIN + self._rtt_s) * 2**self._retransmit_count
            scheduler.after(min(timeout_s, RETRANSMIT_S_MAX), self._transmit)

    def _packet_bytes(self):
        """Return the size of the largest packet that the unsent data needs."""
        option = IPPROTO_TCP, socket.TCP_MAXSEG
        limits = [end.options.get(option, SEGMENT_BYTES) for end in (self, self._peer)]
        unsent_bytes = sum(len(one) for one in self._unsent if isinstance(one, bytes))
        return min(unsent_bytes, *limits) + TCP_HEADER_BYTES

    def _fail_unless_acked(self, sent_bytes):
        if self.acked_bytes < sent_bytes:
            self._fail(errno.ETIMEDOUT)

    def _deliver(self, target, segments, acked_bytes):
        """Pass `segments` to the peer. `acked_bytes` is None if the reply will be lost."""
        peer = self._peer
        if peer._is_gone() or peer.host is not target:
            if acked_bytes is not None and target.is_up:
                # The reset follows whatever the peer sent before it closed.
                at = max(peer._last_arrival_at, scheduler.now + self._rtt_s / 2)
                scheduler.at(at, self._fail, errno.ECONNRESET)
            return
        self.acked_bytes = acked_bytes or self.acked_bytes
        for segment in segments:
            if segment is RST:
                peer._fail(errno.ECONNRESET)
            elif segment is FIN:
                peer.is_at_end = True
            else:
                peer.received.append(segment)
                if self._server_port == 8300 and target.datacenter != self.host.datacenter:
                    network.wan_rpc_bytes += len(segment)
        peer._notify()

    def _keep_alive(self, missed_count):
        if self._is_gone() or not self._peer:
            return
        target, gets_reply = self._find_path()
        if gets_reply and (self._peer._is_gone() or self._peer.host is not target):
            self._fail(errno.ECONNRESET)
        elif not gets_reply and missed_count >= self.options[IPPROTO_TCP, socket.TCP_KEEPCNT]:
            self._fail(errno.ETIMEDOUT)
        else:
            missed_count = 0 if gets_reply or self._is_retransmitting else missed_count + 1
            pause = socket.TCP_KEEPINTVL if missed_count else socket.TCP_KEEPIDLE
            scheduler.after(self.options[IPPROTO_TCP, pause], self._keep_alive, missed_count)

    def _fail(self, error):
        if not self._is_broken:
            self._error, self.is_connecting = error, False
            self._is_broken = self.is_at_end = True
            self._notify()


class PairedSocket(UdpSocket):
    """One end of a `socketpair`, through which threads wake the event loop."""

    def send(self, data):
        self.other.received.append((data, None))
        self.other._notify()
        return len(data)


def socketpair():
    first, second = PairedSocket(), PairedSocket()
    first.other, second.other = second, first
    return first, second


def ioctl(file, request, buffer):
    sock = scheduler.process.sockets.get(file.fileno())
    if sock is None:
        raise os_error(errno.EBADF)
    if request == termios.FIONREAD:
        value = struct.pack("=i", len(sock.received[0][0]) if sock.received else 0)
    else:
        assert request == termios.TIOCOUTQ, f"ioctl {request} is not simulated"
        value = struct.pack("=i", sock.sent_bytes - sock.acked_bytes)
    if isinstance(buffer, bytearray):
        buffer[:] = value
    return value
