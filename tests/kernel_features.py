"""Markers that skip a test if the kernel lacks a feature that svcmesh treats as optional.

`sys.platform` cannot tell: gVisor and WSL 1 call themselves Linux, but have their own network
stacks. The probes use none of svcmesh's code, so a bug in it cannot cause a skip.
"""

import fcntl
import os
import select
import socket
import sys
import termios

import pytest

from tests.networks import OWN_ADDRESS

REASON_PREFIX = "the kernel lacks "
"""`missing_programs.py` recognizes these skips by it, and makes them failures in CI."""

IP_RECVERR = 11
WAIT_MS = 1000


def needs(feature, probe):
    try:
        is_present = sys.platform == "linux" and probe()
    except OSError:
        is_present = False
    return pytest.mark.skipif(not is_present, reason=REASON_PREFIX + feature)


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


needs_icmp_errors = needs("ICMP errors for unconnected UDP sockets", reports_icmp_errors)
needs_tcp_counters = needs("TIOCOUTQ for TCP sockets", counts_queued_bytes)
needs_pollrdhup = needs("POLLRDHUP", reports_closing_peers)
needs_user_timeout = needs("TCP_USER_TIMEOUT", has_user_timeout)
needs_proc_limits = needs("/proc/self/limits", lambda: os.path.exists("/proc/self/limits"))
