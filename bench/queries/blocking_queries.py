"""Measure the wakeup latency and idle cost of thousands of blocking queries on one agent.

    python -m bench.queries.blocking_queries --watchers 5000 --names 1

Starts blocking queries on `/v1/health/service/svcN`, spread over `--names` services, and then
changes one service. Only that service's watchers must get a response. Reports the latency from just
before the registration to each response, the agent's longest event loop stall, and its CPU usage
and memory while the queries block. The watchers are plain sockets on one epoll, so they read 5,000
responses faster than the agent writes them.
"""

import argparse
import json
import resource
import select
import socket
import statistics
import threading
import time
import urllib.request

from bench.lib.agents import Agent, Program, running, until
from bench.lib.http_clients import HEADER_LINES


class Watcher:
    """One connection with one blocking query on it."""

    def __init__(self, agent: Agent, name: str, index: str) -> None:
        self.name, self.socket = name, socket.create_connection((agent.address, 8500))
        self._host = agent.address
        self.send_query(index)
        self.socket.setblocking(False)
        self.data = b""
        self.answered_at = 0.0

    def send_query(self, index: str) -> None:
        """Send a blocking query for the next change after `index`."""
        path = f"/v1/health/service/{self.name}?index={index}&wait=5m"
        self.socket.sendall(
            f"GET {path} HTTP/1.1\r\nHost: {self._host}\r\n{HEADER_LINES}\r\n".encode()
        )

    @property
    def has_complete_response(self) -> bool:
        head, _, body = self.data.partition(b"\r\n\r\n")
        lengths = [
            int(line.split(b":")[1])
            for line in head.split(b"\r\n")
            if line.lower().startswith(b"content-length:")
        ]
        return head.startswith(b"HTTP/1.1 200") and lengths == [len(body)]


class Watchers:
    """Reads the responses of many watchers with one epoll."""

    def __init__(self, watchers: list[Watcher]) -> None:
        self._by_fd = {watcher.socket.fileno(): watcher for watcher in watchers}
        self._poll = select.epoll()
        for fd in self._by_fd:
            self._poll.register(fd, select.EPOLLIN)

    def read_for(self, seconds: float) -> None:
        """Read incoming data into the watchers' buffers for `seconds`."""
        ends_at = time.monotonic() + seconds
        while (left_s := ends_at - time.monotonic()) > 0:
            for fd, _ in self._poll.poll(left_s, 64):
                watcher = self._by_fd[fd]
                watcher.data += watcher.socket.recv(65536)
                watcher.answered_at = time.monotonic()


def change(
    agent: Agent, watchers: list[Watcher], reader: Watchers, name: str, port: int
) -> dict[str, object]:
    for watcher in watchers:
        watcher.data, watcher.answered_at = b"", 0.0
    changed_at = time.monotonic()
    registering = threading.Thread(target=lambda: agent.register(name, Port=port))
    registering.start()
    reader.read_for(1.0)
    registering.join()
    # Wait until the metrics interval that contains the change has ended.
    reader.read_for(10.0)
    affected = [watcher for watcher in watchers if watcher.name == name]
    woken = [watcher for watcher in watchers if watcher.answered_at]
    delays_s = [watcher.answered_at - changed_at for watcher in woken]
    return {
        "asked_for_it": len(affected),
        "answered_of_them": len([w for w in woken if w.name == name and w.has_complete_response]),
        "answered_of_others": len([w for w in woken if w.name != name]),
        "median_ms": round(1e3 * statistics.median(delays_s), 1) if woken else None,
        "last_ms": round(1e3 * max(delays_s), 1) if woken else None,
        "longest_stall_ms": agent.longest_stall_ms(),
    }


def index_of(agent: Agent, path: str) -> str:
    with urllib.request.urlopen(f"http://{agent.address}:8500{path}") as answer:
        return str(answer.headers["X-Consul-Index"])


def measure(agent: Agent, options: argparse.Namespace) -> dict[str, object]:
    for number in range(options.names):
        agent.register(f"svc{number}")
    before_mb = agent.rss_mb()
    rounds: list[dict[str, object]] = []
    idle: dict[str, float] = {}
    for number in range(options.rounds):
        names = [f"svc{n}" for n in range(options.names)]
        indexes = {name: index_of(agent, f"/v1/health/service/{name}") for name in names}
        watchers = []
        for each in range(options.watchers):
            name = names[each % options.names]
            watchers.append(Watcher(agent, name, indexes[name]))
            if each % 100 == 99:
                # Let the agent catch up, so that its accept queue does not overflow.
                agent.http("/v1/status/leader")
        reader = Watchers(watchers)
        reader.read_for(2.0)
        if not idle:
            cpu_s, rss_mb = agent.cpu_s(), agent.rss_mb()
            reader.read_for(options.idle)
            idle = {
                "idle_cpu_percent": round(100 * (agent.cpu_s() - cpu_s) / options.idle, 2),
                "kB_per_watcher": round(1024 * (rss_mb - before_mb) / options.watchers, 1),
            }
        # Start a new metrics interval, to exclude stalls caused by opening the connections.
        reader.read_for(10.0)
        name = f"svc{number % options.names}"
        rounds.append(change(agent, watchers, reader, name, 81 + number))
        for watcher in watchers:
            watcher.socket.close()
        time.sleep(1)
    return {"watchers": options.watchers, "names": options.names, **idle, "changes": rounds}


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--watchers", type=int, default=5000)
    parser.add_argument("--names", type=int, default=1)
    parser.add_argument("--idle", type=float, default=10)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with running(1, Program(options.bin)) as (agent,):
        until(Agent.answers_http, [agent], agent.started_at, 30)
        print(json.dumps(measure(agent, options), indent=1))


if __name__ == "__main__":
    main()
