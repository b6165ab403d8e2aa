"""Measure DNS latency and false suspicions on an agent with many blocking queries.

    python -m bench.queries.dns_under_load --services 1000 --watchers 5 --changes 100 --seconds 30

`--watchers` clients watch each service of one agent with blocking queries. `--changes` updates per
second are spread over the services, metrics are scraped every second, and two other agents probe
the first. In the meantime, 100 DNS queries per second are sent and timed. Watchers, updates and DNS
queries each run in their own process, so that they do not delay each other.
"""

import argparse
import json
import multiprocessing
import resource
import select
import statistics
import time
from http.client import HTTPConnection

from bench.lib.agents import Agent, Program, running, wait_for_each_other
from bench.queries.blocking_queries import Watcher, index_of

DNS_PAUSE_S = 0.01


def watch_services(
    agent: Agent, names: list[str], watchers_per_service: int, ready: object, responses: object
) -> None:
    """Watch every service indefinitely, and count the responses in `responses`."""
    poll, followers = select.epoll(), dict[int, Watcher]()
    for name in names:
        index = index_of(agent, f"/v1/health/service/{name}")
        for _ in range(watchers_per_service):
            follower = Watcher(agent, name, index)
            followers[follower.socket.fileno()] = follower
            poll.register(follower.socket.fileno(), select.EPOLLIN)
    ready.set()
    while True:
        for fd, _ in poll.poll():
            follower = followers[fd]
            follower.data += follower.socket.recv(65536)
            if follower.has_complete_response:
                responses.value += 1
                index = follower.data.partition(b"X-Consul-Index: ")[2].split(b"\r\n")[0]
                follower.data = b""
                follower.send_query(index.decode())


def change(agent: Agent, names: list[str], per_s: int, done: object) -> None:
    """Re-register the services round-robin, and scrape the metrics every second."""
    connection = HTTPConnection(agent.address, 8500)
    began_at, number = time.monotonic(), 0
    while True:
        body = json.dumps({"Name": names[number % len(names)], "Port": 1 + number % 60_000})
        connection.request("PUT", "/v1/agent/service/register", body)
        assert connection.getresponse().read() == b""
        number += 1
        done.value = number
        if number % per_s == 0:
            connection.request("GET", "/v1/agent/metrics?format=prometheus")
            connection.getresponse().read()
        time.sleep(max(0.0, began_at + number / per_s - time.monotonic()))


def measure_dns(agent: Agent, seconds: float) -> list[float]:
    """Return the sorted DNS latencies in milliseconds. A timeout counts as 500 ms."""
    took_ms: list[float] = []
    ends_at = time.monotonic() + seconds
    while time.monotonic() < ends_at:
        began_at = time.monotonic()
        found = agent.answers(f"svc{len(took_ms) % 100}.service.consul")
        assert found in (1, -1), found
        took_ms.append(1e3 * (time.monotonic() - began_at))
        time.sleep(DNS_PAUSE_S)
    return sorted(took_ms)


def measure(agents: list[Agent], options: argparse.Namespace) -> dict[str, object]:
    agent, names = agents[0], [f"svc{number}" for number in range(options.services)]
    for name in names:
        agent.register(name)
    # The other start methods would have to pickle `agent`.
    fork = multiprocessing.get_context("fork")
    ready, responses, changes = fork.Event(), fork.Value("L", 0), fork.Value("L", 0)
    load = [
        fork.Process(
            target=watch_services, args=(agent, names, options.watchers, ready, responses)
        ),
        fork.Process(target=change, args=(agent, names, options.changes, changes)),
    ]
    try:
        load[0].start()
        assert ready.wait(120), "the watchers did not start in time"
        load[1].start()
        time.sleep(2)
        cpu_s, changed, answers = agent.cpu_s(), changes.value, responses.value
        took_ms = measure_dns(agent, options.seconds)
        return {
            "changes_per_s": round((changes.value - changed) / options.seconds),
            "answers_per_s": round((responses.value - answers) / options.seconds),
            "dns_answers": len(took_ms),
            "dns_median_ms": round(statistics.median(took_ms), 2),
            "dns_99_of_100_ms": round(took_ms[len(took_ms) * 99 // 100], 2),
            "dns_slowest_ms": round(took_ms[-1], 2),
            "longest_stall_ms": agent.longest_stall_ms(),
            "cpu_percent": round(100 * (agent.cpu_s() - cpu_s) / options.seconds),
            "suspicions": [line for one in agents for line in one.suspicions()],
        }
    finally:
        for process in load:
            if process.is_alive():
                process.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--watchers", type=int, default=5, help="blocking queries per service")
    parser.add_argument("--changes", type=int, default=100, help="total updates per second")
    parser.add_argument("--seconds", type=float, default=30)
    options = parser.parse_args()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with running(3, Program(options.bin)) as agents:
        wait_for_each_other(agents)
        print(json.dumps(measure(agents, options), indent=1))


if __name__ == "__main__":
    main()
