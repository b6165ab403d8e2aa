"""Hosts in separate network namespaces, connected by a router that can inject faults.

The router is the test's own namespace, so the test must be `sandboxed`. Faults affect only packets
that the router forwards between hosts. The test itself can always reach every host.
"""

import contextlib
import ctypes
import fcntl
import os
import select
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.interop.processes import require_program
from tests.support.networks import CLONE_NEWNET

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
ROUTER = "10.0.0.1"
ETHERNET_MTU = 1500


@dataclass(frozen=True, slots=True)
class Host:
    name: str
    """Also the name of the host's namespace, and of the router's interface to it."""
    site: int
    """1 or 2. Packets between sites cross the WAN."""
    number: int

    @property
    def address(self) -> str:
        return f"10.{self.site}.0.{self.number}"

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Put the sockets and processes that this thread creates in the block on this host."""
        with open("/proc/thread-self/ns/net") as router, open(f"/run/netns/{self.name}") as host:
            _set_namespace(host.fileno())
            try:
                yield
            finally:
                _set_namespace(router.fileno())

    def received_bytes(self) -> int:
        """Return the number of bytes that the router has sent to this host."""
        rows = map(str.split, Path("/proc/net/dev").read_text().splitlines())
        return next(int(row[9]) for row in rows if row[0] == f"{self.name}:")


def subnet(site: int) -> str:
    return f"10.{site}.0.0/24"


class Network:
    """The router. Each fault is a context manager that ends the fault on exit."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        for program in ("ip", "nft", "tc"):
            require_program(program)
        self._hosts = hosts
        _run(f"""
            echo 1 >/proc/sys/net/ipv4/ip_forward
            echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter
            ip address add {ROUTER}/32 dev lo
            nft add table ip faults
            nft add chain ip faults forward '{{ type filter hook forward priority 0; }}'
        """)
        for host in hosts:
            _run(f"""
                ip netns add {host.name}
                ip link add {host.name} up type veth peer eth0 netns {host.name}
                ip route add {host.address} dev {host.name} src {ROUTER}
            """)
            with host.entered():
                _run(f"""
                    ip link set lo up
                    ip link set eth0 up
                    ip address add {host.address} peer {ROUTER} dev eth0
                    ip route add 10.0.0.0/14 via {ROUTER}
                """)
        self._delay_lines = {site: _DelayLine(f"wan{site}") for site in (1, 2)}
        for site, line in self._delay_lines.items():
            _run(f"ip route add {subnet(site)} dev {line.device} table {site}")

    @contextlib.contextmanager
    def dropping(self, match: str) -> Iterator[None]:
        """Drop the packets that the nftables expression `match` selects."""
        _run(f"nft add rule ip faults forward '{match}' drop")
        try:
            yield
        finally:
            _run("nft flush chain ip faults forward")

    @contextlib.contextmanager
    def small_mtu(self, mtu: int) -> Iterator[None]:
        """Lower the MTU of every host, and drop IP fragments."""
        self._set_mtu(mtu)
        try:
            with self.dropping("ip frag-off & 0x3fff != 0"):
                yield
        finally:
            self._set_mtu(ETHERNET_MTU)

    @contextlib.contextmanager
    def slow_wan(self, *, rtt_s: float, mbit_per_s: int = 1000) -> Iterator[None]:
        """Delay the packets between the sites, and limit the bandwidth in each direction."""
        for line in self._delay_lines.values():
            line.delay_s = rtt_s / 2
            limit = f"tbf rate {mbit_per_s}mbit burst 16kb latency 500ms"
            _run(f"tc qdisc replace dev {line.device} root {limit}")
        self._route_through_delay_lines("add")
        try:
            yield
        finally:
            self._route_through_delay_lines("delete")

    def _set_mtu(self, mtu: int) -> None:
        for host in self._hosts:
            with host.entered():
                _run(f"ip link set eth0 mtu {mtu}")

    def _route_through_delay_lines(self, verb: str) -> None:
        for host in self._hosts:
            other_site = 3 - host.site
            _run(f"ip rule {verb} iif {host.name} lookup {other_site}")


class _DelayLine:
    """A TUN device that returns each packet to the router after `delay_s`.

    It does the job of netem, which some kernels lack. It runs until the process exits.
    """

    def __init__(self, device: str) -> None:
        self.device, self.delay_s = device, 0.0
        self._tun = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(self._tun, TUNSETIFF, struct.pack("16sH", device.encode(), IFF_TUN | IFF_NO_PI))
        _run(f"ip link set {device} up")
        threading.Thread(target=self._relay, daemon=True).start()

    def _relay(self) -> None:
        queue: deque[tuple[float, bytes]] = deque()
        while True:
            timeout_s = max(0.0, queue[0][0] - time.monotonic()) if queue else None
            if select.select([self._tun], [], [], timeout_s)[0]:
                packet = os.read(self._tun, ETHERNET_MTU)
                queue.append((time.monotonic() + self.delay_s, packet))
            while queue and queue[0][0] <= time.monotonic():
                os.write(self._tun, queue.popleft()[1])


def _run(script: str) -> None:
    done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True)
    assert done.returncode == 0, f"{script}\n{done.stderr}"


def _set_namespace(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot enter the network namespace")
