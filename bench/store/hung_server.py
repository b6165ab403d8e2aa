"""Measure the KV requests that fail or are delayed while one of three servers hangs.

    python -m bench.store.hung_server [--bin PROGRAM] [--runs 3] [--via client|follower]

The leader or a follower is stopped with SIGSTOP, so its host still accepts connections. Reads and
writes then alternate every 0.1 s, whether or not earlier requests have returned. For each run, the
script reports the failures and when the last failed or slow (over 1 s) request ended.
"""

import argparse
import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from bench.lib.agents import Agent, Program, running, until, wait_for_each_other

INTERVAL_S = 0.1
SLOW_S = 1.0
SETTLE_S = 5.0
"""Time for gossip to tell the client agent about every server."""


@dataclass(frozen=True)
class Outcome:
    """The result of one request."""

    method: str
    has_failed: bool
    began_at: float
    ended_at: float


def request(agent: Agent, method: str) -> Outcome:
    began_at = time.monotonic()
    try:
        has_failed = not agent.http("/v1/kv/probe", method, 1 if method == "PUT" else None)
    except OSError:
        has_failed = True
    return Outcome(method, has_failed, began_at, time.monotonic())


def has_three_voters(agent: Agent) -> bool:
    if request(agent, "PUT").has_failed:
        return False
    servers = agent.http("/v1/operator/raft/configuration")["Servers"]
    return sum(server["Voter"] for server in servers) == len(servers) == 3


def summarize(outcomes: list[Outcome], stopped_at: float) -> dict[str, float]:
    failed = [one.method for one in outcomes if one.has_failed]
    disturbed = [
        one.ended_at - stopped_at
        for one in outcomes
        if one.has_failed or one.ended_at - one.began_at > SLOW_S
    ]
    return {
        "failed_reads": failed.count("GET"),
        "failed_writes": failed.count("PUT"),
        "disturbed_until_s": round(max(disturbed, default=0.0), 1),
    }


def measure(program: Program, *, hung: str, via: str, count: int) -> dict[str, float]:
    with running(4, program) as agents, ThreadPoolExecutor(count) as threads:
        wait_for_each_other(agents)
        *servers, client = agents
        if None in until(has_three_voters, [client], time.monotonic(), 60, 0.2).values():
            raise SystemExit("the servers did not form a Raft cluster in time")
        time.sleep(SETTLE_S)
        address = client.http("/v1/status/leader")
        leader, follower, other = sorted(servers, key=lambda one: address != f"{one.address}:8300")
        entry = client if via == "client" else other
        request(entry, "PUT")
        (leader if hung == "leader" else follower).process.send_signal(signal.SIGSTOP)
        stopped_at, pending = time.monotonic(), []
        for number in range(count):
            pending.append(threads.submit(request, entry, "GET" if number % 2 else "PUT"))
            time.sleep(INTERVAL_S)
        return summarize([one.result() for one in pending], stopped_at)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--requests", type=int, default=200, help="requests per run")
    parser.add_argument(
        "--via", choices=("client", "follower"), default="client", help="the agent to send them to"
    )
    options = parser.parse_args()
    program = Program(options.bin, servers=3)
    for hung in ("follower", "leader"):
        for _ in range(options.runs):
            result = measure(program, hung=hung, via=options.via, count=options.requests)
            print(json.dumps({"hung": hung, **result}), flush=True)


if __name__ == "__main__":
    main()
