"""Measure the path between two hosts, independently of the agents.

A busy machine can make a path look worse than it is, but never better. Assert that a path is bad,
and poll until it is good.
"""

import socket
import time
from math import inf

from tests.interop.bad_network.network import Host


def datagram_arrives(source: Host, target: Host, *, size: int = 100) -> bool:
    with _open(source, socket.SOCK_DGRAM) as sender, _open(target, socket.SOCK_DGRAM) as receiver:
        receiver.settimeout(0.3)
        sender.sendto(bytes(size), receiver.getsockname())
        try:
            return len(receiver.recv(size)) == size
        except TimeoutError:
            return False


def tcp_round_trip_s(source: Host, target: Host) -> float:
    """Return the duration of a TCP handshake, or infinity if it takes over a second."""
    with _open(source, socket.SOCK_STREAM) as client, _open(target, socket.SOCK_STREAM) as server:
        server.listen()
        client.settimeout(1.0)
        started_at = time.monotonic()
        try:
            client.connect(server.getsockname())
        except TimeoutError:
            return inf
        return time.monotonic() - started_at


def _open(host: Host, kind: socket.SocketKind) -> socket.socket:
    with host.entered():
        opened = socket.socket(socket.AF_INET, kind)
    opened.bind((host.address, 0))
    return opened
