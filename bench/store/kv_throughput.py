"""Measure single-key KV throughput on three servers, through the leader and a follower.

Reports requests per second, latencies, and each server's CPU time per request, which is the most
reliable figure on a busy machine. `--bin consul` measures Consul. Requires wrk.
"""

import argparse
import json
import re
import subprocess
import tempfile
import time
from pathlib import Path

from bench.lib.agents import Agent, Program, running, until, wait_for_each_other
from bench.lib.http_clients import WRK

SERVERS = 3
WRITES = """local i = 0
request = function()
  i = i + 1
  return wrk.format("PUT", "/v1/kv/bench/k" .. (i % 1000), nil, "hello")
end
"""
LOADS = {"get_16": 16, "put_1": 1, "put_16": 16, "put_64": 64}


def is_leader(agent: Agent) -> bool:
    return str(agent.http("/v1/status/leader")).startswith(agent.address + ":")


def accepts_writes(agent: Agent) -> bool:
    try:
        return agent.http("/v1/kv/bench/a", "PUT", "hello") is True
    except OSError:
        return False


def wrk(agent: Agent, connections: int, seconds: int, script: Path | None) -> dict[str, object]:
    """Run wrk against one server and return its request rate, latencies and errors."""
    options = ["-s", str(script)] if script else []
    path = "/" if script else "/v1/kv/bench/a"
    output = subprocess.run(
        [*WRK, f"-c{connections}", f"-d{seconds}", "--latency", *options,
         f"http://{agent.address}:8500{path}"],
        capture_output=True, text=True, check=True,
    ).stdout  # fmt: skip
    found = {
        "per_s": re.search(r"Requests/sec:\s+([\d.]+)", output),
        "p50": re.search(r"\s50%\s+([\d.]+\w+)\n", output),
        "p99": re.search(r"\s99%\s+([\d.]+\w+)\n", output),
        "wrong": re.search(r"Non-2xx or 3xx responses: (\d+)|Socket errors: (.*)", output),
    }
    shown: dict[str, object] = {name: match[1] for name, match in found.items() if match}
    return {**shown, "per_s": round(float(str(shown.get("per_s", 0))))}


def measure(agents: list[Agent], options: argparse.Namespace, script: Path) -> dict[str, object]:
    leader = next(agent for agent in agents if is_leader(agent))
    follower, other = (agent for agent in agents if agent is not leader)
    results: dict[str, object] = {}
    for place, agent in (("leader", leader), ("follower", follower)):
        for name, connections in LOADS.items():
            before = [each.cpu_s() for each in (leader, follower, other)]
            result = wrk(
                agent, connections, options.seconds, script if name.startswith("put") else None
            )
            spent = [each.cpu_s() for each in (leader, follower, other)]
            count = max(1, int(str(result["per_s"])) * options.seconds)
            result["cpu_us"] = {
                role: round((after - earlier) * 1e6 / count)
                for role, after, earlier in zip(
                    ("leader", "follower", "other"), spent, before, strict=True
                )
            }
            results[f"{place}.{name}"] = result
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--seconds", type=int, default=4)
    options = parser.parse_args()
    with (
        tempfile.NamedTemporaryFile("w", suffix=".lua") as script,
        running(SERVERS, Program(options.bin, SERVERS)) as agents,
    ):
        script.write(WRITES)
        script.flush()
        wait_for_each_other(agents)
        until(accepts_writes, agents, time.monotonic(), 60)
        results = measure(agents, options, Path(script.name))
    print(json.dumps({"bin": options.bin, "results": results}, indent=1))


if __name__ == "__main__":
    main()
