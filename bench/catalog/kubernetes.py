"""Measure the Kubernetes integration against a real API server.

    unshare --net sh -c 'ip link set lo up
        PATH=$PWD/.venv/bin:$PATH python -m bench.catalog.kubernetes --endpoints 5000'

It needs `kube-apiserver` and `etcd` (`make programs`), and uses fixed ports. One server agent
answers the DNS queries. Two client agents watch a cluster that has one Service with ten pods, and
other Services with a hundred pods each. An idle client agent in a pool of its own is the baseline
for memory.
"""

import argparse
import json
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bench.lib.agents import Agent, Program
from tests.interop.kubernetes import ApiServer, api_server
from tests.interop.processes import wait_until
from tests.svcmesh.integrations.kubernetes.objects import endpoint_slice, pod

SMALL_PODS, LARGE_PODS = 10, 100
POLL_S = 0.001


def pods(number: int, count: int) -> list[dict[str, Any]]:
    return [
        pod(f"10.1.{number}.{n}", f"app{number}-7d9f8c6b5-{n:05}", zone="eu-a", ready=True)
        for n in range(1, count + 1)
    ]


def fill(kubernetes: ApiServer, endpoints: int) -> list[str]:
    """Create Services with about `endpoints` pods in total, and return their names."""
    counts = [SMALL_PODS] + [LARGE_PODS] * (endpoints // LARGE_PODS)
    for number, count in enumerate(counts):
        kubernetes.publish(f"app{number}", *pods(number, count))
    return [f"app{number}" for number in range(len(counts))]


def roles(observer: Agent) -> dict[str, str]:
    rows = observer.http("/v1/health/service/kubernetes-sync?passing")
    return {row["Node"]["Node"]: row["Service"]["Meta"]["role"] for row in rows}


def settle(observer: Agent, agents: list[Agent]) -> Agent:
    """Wait for one active agent and one standby, and return the active one."""
    wait_until(lambda: sorted(roles(observer).values()) == ["active", "standby"], what="both roles")
    time.sleep(3)
    return next(agent for agent in agents if roles(observer)[agent.name] == "active")


def latency_ms(kubernetes: ApiServer, observer: Agent, changes: int) -> dict[str, float]:
    """Measure the time from the response to a write until DNS has the change."""
    samples = []
    for change in range(changes):
        # UDP responses have at most three addresses, so alternate between one and two ready pods.
        count, endpoints = 1 + change % 2, pods(0, SMALL_PODS)
        for unready in endpoints[count:]:
            unready["conditions"] = {"ready": False}
        kubernetes.apply(endpoint_slice("app0", *endpoints))
        took_s = wait_until(
            lambda count=count: observer.answers("app0.service.consul") == count,
            what="the change",
            every_s=POLL_S,
        )
        samples.append(1000 * took_s)
        time.sleep(0.1)
    return {"median": round(statistics.median(samples), 1), "max": round(max(samples), 1)}


def idle_writes(agents: list[Agent], idle_s: float) -> int:
    def published() -> int:
        stats = (agent.http("/v1/agent/self")["Stats"]["catalog"] for agent in agents)
        return sum(int(one["records_published"]) for one in stats)

    before = published()
    time.sleep(idle_s)
    return published() - before


def query_until(observer: Agent, names: list[str], is_done: Callable[[], bool]) -> dict[str, float]:
    """Query the names in turn. Return the failures, and the longest time that one was missing."""
    queries, failed, longest_s = 0, 0, 0.0
    missing_since: dict[str, float] = {}
    began_at = time.monotonic()
    while missing_since or not is_done():
        for name in names:
            queries += 1
            asked_at = time.monotonic()
            if observer.answers(f"{name}.service.consul") <= 0:
                failed += 1
                missing_since.setdefault(name, asked_at)
            elif name in missing_since:
                longest_s = max(longest_s, asked_at - missing_since.pop(name))
            time.sleep(POLL_S)
        if time.monotonic() - began_at > 120:
            raise SystemExit("the standby did not take over")
    return {
        "queries": queries,
        "failed": failed,
        "longest_gap_s": round(longest_s, 2),
        "duration_s": round(time.monotonic() - began_at, 1),
    }


def measure(options: argparse.Namespace, folder: Path, cleanup: ExitStack) -> dict[str, object]:
    def started(agent: Agent) -> Agent:
        cleanup.callback(agent.kill)
        return agent

    kubernetes = cleanup.enter_context(api_server(folder))
    names = fill(kubernetes, options.endpoints)
    file = folder / "kubernetes.json"
    file.write_text(json.dumps({"kubernetes": {"cluster": "east", **kubernetes.settings}}))
    watching = Program(options.bin, extra_flags=(f"-config-file={file}",))
    observer = started(Agent(0, Program(options.bin), folder))
    idle = started(Agent(0, Program(options.bin, servers=0, first=10), folder))
    agents = [started(Agent(number, watching, folder)) for number in (1, 2)]
    active = settle(observer, agents)
    result: dict[str, object] = {
        "latency_ms": latency_ms(kubernetes, observer, options.changes),
        "idle_writes": idle_writes(agents, options.idle_s),
        "extra_mb": {
            roles(observer)[agent.name]: round(agent.rss_mb() - idle.rss_mb(), 1)
            for agent in agents
        },
    }

    active.process.terminate()
    result["graceful"] = query_until(observer, names, lambda: active.process.poll() is not None)
    agents[agents.index(active)] = started(active.again())
    crashes = result["crashes"] = list[dict[str, float]]()
    for _ in range(options.crashes):
        crashed = settle(observer, agents)
        crashed.kill()
        crashes.append(
            query_until(observer, names, lambda: [*roles(observer).values()] == ["active"])
        )
        agents[agents.index(crashed)] = started(crashed.again())
    return result


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--endpoints", type=int, default=5000)
    parser.add_argument("--changes", type=int, default=50)
    parser.add_argument("--idle-s", type=float, default=25.0)
    parser.add_argument("--crashes", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="kubernetes-") as name, ExitStack() as cleanup:
        print(json.dumps(measure(options, Path(name), cleanup), indent=2))


if __name__ == "__main__":
    main()
