"""Markers that skip a test if the kernel lacks a feature that svcmesh treats as optional.

`sys.platform` cannot tell: gVisor and WSL 1 call themselves Linux, but have their own network
stacks. The probes use none of svcmesh's code, so a bug in it cannot cause a skip.
"""

import ctypes
import errno
import fcntl
import os
import select
import socket
import struct
import subprocess
import sys
import termios
import time
from contextlib import suppress
from functools import cache

import pytest

from tests.support.networks import OWN_ADDRESS

REASON_PREFIX = "the kernel lacks "
"""`missing_programs.py` recognizes these skips by it, and makes them failures in CI."""

IP_PKTINFO, IP_RECVERR = 8, 11
SYS_PIDFD_OPEN = 434
WAIT_MS = 1000


class Lacks:
    """A condition for `skipif`. It runs its probe only when a test with the marker is to run."""

    def __init__(self, probe, *, is_linux_only):
        self._probe, self._is_linux_only = cache(probe), is_linux_only

    def __bool__(self):
        try:
            return (self._is_linux_only and sys.platform != "linux") or not self._probe()
        except OSError:
            return True


def needs(feature, probe, *, is_linux_only=True):
    condition = Lacks(probe, is_linux_only=is_linux_only)
    return pytest.mark.skipif(condition, reason=REASON_PREFIX + feature)


def has_event(sock, event):
    poll = select.poll()
    poll.register(sock, event)
    return any(events & event for _, events in poll.poll(WAIT_MS))


def reports_icmp_errors():
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.IPPROTO_IP, IP_RECVERR, 1)
        sock.bind((OWN_ADDRESS, 0))
        with socket.socket(type=socket.SOCK_DGRAM) as closed:
            closed.bind((OWN_ADDRESS, 0))
            address = closed.getsockname()
        sock.sendto(b"", address)
        return has_event(sock, select.POLLERR)


def counts_queued_bytes():
    with socket.socket() as sock:
        return fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)) == bytes(4)


def reports_closing_peers():
    with (
        socket.create_server((OWN_ADDRESS, 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        client.shutdown(socket.SHUT_WR)
        return has_event(server, select.POLLRDHUP)


def has_user_timeout():
    with socket.socket() as sock:
        return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 0


def sends_from_a_chosen_address():
    with (
        socket.socket(type=socket.SOCK_DGRAM) as sender,
        socket.socket(type=socket.SOCK_DGRAM) as receiver,
    ):
        receiver.bind(("127.0.0.1", 0))
        receiver.settimeout(WAIT_MS / 1000)
        source = struct.pack("=i4s4x", 0, socket.inet_aton(OWN_ADDRESS))
        sender.sendmsg([b"?"], [(socket.IPPROTO_IP, IP_PKTINFO, source)], 0, receiver.getsockname())
        return receiver.recvfrom(1)[1][0] == OWN_ADDRESS


def refuses_a_wildcard_beside_a_listener():
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind(("0.0.0.0", listener.getsockname()[1]))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


def refuses_a_link_to_a_directory():
    with suppress(OSError):
        os.close(os.open("/proc/self", os.O_DIRECTORY | os.O_NOFOLLOW))
        return False
    return True


def runs_stat():
    return subprocess.run(["stat", "/"], capture_output=True).returncode == 0


def opens_a_pidfd():
    """Make the system call directly, because conda-forge's Python lacks `os.pidfd_open`."""
    arguments = map(ctypes.c_long, (SYS_PIDFD_OPEN, os.getpid(), 0))
    os.close(ctypes.CDLL(None).syscall(*arguments))  # Closing -1 raises OSError.
    return True


def has_precise_cpu_clock():
    def next_step_s():
        before = time.thread_time()
        while (after := time.thread_time()) == before:
            pass
        return after - before

    return min(next_step_s() for _ in range(3)) < 0.0001


def has_linux_network_stack():
    """Return False on macOS, and under the imitations of Linux, which lack TIOCOUTQ."""
    return not Lacks(counts_queued_bytes, is_linux_only=True)


needs_icmp_errors = needs("ICMP errors for unconnected UDP sockets", reports_icmp_errors)
needs_tcp_counters = needs("TIOCOUTQ for TCP sockets", counts_queued_bytes)
needs_pollrdhup = needs("POLLRDHUP", reports_closing_peers)
needs_user_timeout = needs("TCP_USER_TIMEOUT", has_user_timeout)
needs_proc_limits = needs("/proc/self/limits", lambda: os.path.exists("/proc/self/limits"))
needs_boot_id = needs("a boot ID", lambda: os.path.exists("/proc/sys/kernel/random/boot_id"))
needs_pktinfo = needs("IP_PKTINFO for sending", sends_from_a_chosen_address)
needs_bind_conflicts = needs(
    "conflicts of wildcard binds", refuses_a_wildcard_beside_a_listener, is_linux_only=False
)
needs_nofollow = needs(
    "O_NOFOLLOW for directories", refuses_a_link_to_a_directory, is_linux_only=False
)
needs_statx = needs("the statx flags that the program stat uses", runs_stat)
needs_cpu_clock = needs("a precise CPU clock", has_precise_cpu_clock, is_linux_only=False)
needs_pidfd = needs("pidfd_open", opens_a_pidfd)
