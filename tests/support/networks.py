"""Loopback addresses and network namespaces that isolate parallel test processes."""

import contextlib
import ctypes
import fcntl
import os
import socket
import struct
from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest

CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1

OWN_ADDRESS = str(IPv4Address("127.84.0.0") + os.getpid() % 0xFFFF)
"""A loopback address that only this process uses.

Use it for default ports and for ports that are released and bound again, which another process
could take on 127.0.0.1.
"""


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            sock.bind(("::1", 0))
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="this host has no IPv6")


def enter_own_network() -> None:
    """Move this process into a new network namespace with only loopback. Requires root.

    This lets parallel workers start programs on the same fixed addresses.
    """
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        error = ctypes.get_errno()
        raise OSError(error, f"cannot create a network namespace: {os.strerror(error)}")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        fcntl.ioctl(sock, SIOCSIFFLAGS, struct.pack("16sh14x", b"lo", IFF_UP))


@contextlib.contextmanager
def temporary_network() -> Iterator[None]:
    """Run the block, and the threads and processes that it starts, in a new network namespace."""
    with open("/proc/thread-self/ns/net") as original:
        enter_own_network()
        try:
            yield
        finally:
            if ctypes.CDLL(None, use_errno=True).setns(original.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "cannot return to the original network namespace")
