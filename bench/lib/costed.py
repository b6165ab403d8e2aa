"""Whole agents on the simulated kernel of `tests/simulation`, with their CPU time on the clock.

The simulator lets an agent compute in no time, so it cannot show overload. Here, each agent has one
core: the CPU time that it really uses passes on its simulated clock before it polls its sockets
again. Results therefore depend on the speed of the machine, but hardly on its load. Bandwidth, the
TCP backlog and garbage collection are not modeled.

Importing this module replaces the clock and the sockets, so import it before any product code.
"""

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.simulation.isolation import enter_simulation

enter_simulation()

from tests.simulation.cluster import Cluster  # noqa: E402
from tests.simulation.kernel import event_loop, processes, sockets  # noqa: E402
from tests.simulation.kernel.network import network  # noqa: E402
from tests.simulation.kernel.scheduler import scheduler  # noqa: E402
from tests.simulation.node import Node  # noqa: E402

QUEUED_DATAGRAMS_MAX = 512
"""About what fits in a receive buffer if `net.core.rmem_max` is 208 KiB, long Linux's default."""
DEBT_S_MIN = 0.0005
"""Less CPU time than this is not worth a sleep, and is added to the next."""


class CostedNode(Node):
    """A host whose clock advances by the CPU time that its agent uses."""

    turn_began_s = 0.0
    """The process's CPU time when the running simulated thread was resumed."""

    def __init__(self, name: str, directory: Path, settings: dict[str, object]) -> None:
        self.cpu_s = self.busy_until = 0.0
        self.traffic_bytes = 0
        super().__init__(name, "dc1", "10.1.1.1", directory / name, settings)

    @property
    def debt_s(self) -> float:
        """The CPU time that the agent has used, but that has not passed on the clock yet."""
        running_s = time.process_time() - CostedNode.turn_began_s
        return max(0.0, self.busy_until - scheduler.now) + running_s

    @property
    def monotonic_offset_s(self) -> float:
        return self._offset_s + (self.debt_s if scheduler.process else 0.0)

    @monotonic_offset_s.setter
    def monotonic_offset_s(self, value: float) -> None:
        self._offset_s = value


@dataclass(frozen=True)
class Cost:
    """An agent's CPU time in a period, and its traffic without headers in both directions."""

    duration_s: float
    cpu_s: float
    traffic_bytes: int

    @property
    def core_share(self) -> float:
        return self.cpu_s / self.duration_s

    @property
    def kb_per_s(self) -> float:
        return self.traffic_bytes / self.duration_s / 1e3

    def __str__(self) -> str:
        cpu = f"{self.cpu_s:.1f} s of CPU time ({self.core_share:.1%} of a core)"
        traffic = f"{self.traffic_bytes / 1e6:.1f} MB ({self.kb_per_s:.1f} kB/s)"
        return f"{cpu} and {traffic} in {self.duration_s:.1f} s"


def start_meter(node: CostedNode) -> Callable[[], Cost]:
    """Return a function that returns the agent's cost from now until it is called."""
    began_at, cpu_s, traffic_bytes = scheduler.now, node.cpu_s, node.traffic_bytes
    return lambda: Cost(
        scheduler.now - began_at, node.cpu_s - cpu_s, node.traffic_bytes - traffic_bytes
    )


@contextmanager
def costed_cluster() -> Iterator[Cluster]:
    """Provide an empty cluster on a kernel that charges each `CostedNode` for what it uses."""
    _charge_cpu_time()
    _count_traffic()
    sockets.QUEUED_DATAGRAMS_MAX = QUEUED_DATAGRAMS_MAX
    directory = Path(tempfile.mkdtemp(prefix="bench-"))
    try:
        yield Cluster(directory, 1)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def exit_with_verdict(targets: dict[str, bool]) -> None:
    """Print whether each target was met, and exit with 1 if one was missed."""
    for text, is_met in targets.items():
        print(f"{'met' if is_met else 'MISSED'}: {text}")
    sys.stdout.flush()
    # The simulated agents' threads never end by themselves.
    os._exit(not all(targets.values()))


def _charge_cpu_time() -> None:
    resume, select = processes.Thread._continue, event_loop.Selector.select

    def resume_and_charge(thread: processes.Thread, wait_count: int) -> None:
        CostedNode.turn_began_s = time.process_time()
        resume(thread, wait_count)
        if isinstance(host := thread.process.host, CostedNode):
            used_s = time.process_time() - CostedNode.turn_began_s
            host.cpu_s += used_s
            host.busy_until = max(host.busy_until, scheduler.now) + used_s

    def pay_and_select(selector: event_loop.Selector, timeout: float | None = None) -> object:
        host = scheduler.process.host
        if isinstance(host, CostedNode) and host.debt_s > DEBT_S_MIN:
            processes.sleep(host.debt_s)
        return select(selector, timeout)

    processes.Thread._continue, event_loop.Selector.select = resume_and_charge, pay_and_select


def _count_traffic() -> None:
    sendto, send = sockets.UdpSocket.sendto, sockets.TcpSocket.send

    def count(source: object, ip: str, data: bytes) -> None:
        target = network.hosts.get(ip)
        if source is not target and not ip.startswith("127."):
            for host in (source, target):
                if isinstance(host, CostedNode):
                    host.traffic_bytes += len(data)

    def count_sendto(sock: sockets.UdpSocket, data: bytes, address: tuple[str, int]) -> int:
        count(sock.host, address[0], data)
        return sendto(sock, data, address)

    def count_send(sock: sockets.TcpSocket, data: bytes) -> int:
        count(sock.host, sock.remote[0], data)
        return send(sock, data)

    sockets.UdpSocket.sendto, sockets.TcpSocket.send = count_sendto, count_send
