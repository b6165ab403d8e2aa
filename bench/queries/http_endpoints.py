"""Compare the server CPU time of each type of HTTP request between executables.

    python -m bench.queries.http_endpoints --bin consul --bin .venv/bin/svcmesh
        [--rounds 3] [WORD ...]

Sends each request type over 16 connections. Only requests that change little state are included.
WORD restricts the run to paths that contain it. Prints the CPU time per request and its ratio to
the first executable. Requires wrk.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict

from bench.lib.agents import Agent, Program, running, until
from bench.lib.http_clients import WRK

WRK_SCRIPT = "request = function() return wrk.format({}, {}, nil, {}) end"
REQUESTS = [
    ("GET", "/v1/kv/a"),
    ("GET", "/v1/kv/a?raw"),
    ("GET", "/v1/kv/a?stale"),
    ("GET", "/v1/kv/a?consistent"),
    ("GET", "/v1/kv/missing"),
    ("GET", "/v1/kv/folder/?recurse"),
    ("GET", "/v1/kv/folder/?keys"),
    ("GET", "/v1/kv/folder/?keys&separator=/"),
    ("PUT", "/v1/kv/a", "hello"),
    ("PUT", "/v1/kv/a?cas=0", "hello"),
    ("DELETE", "/v1/kv/missing"),
    ("PUT", "/v1/txn", '[{"KV": {"Verb": "get", "Key": "a"}}]'),
    ("PUT", "/v1/txn", '[{"KV": {"Verb": "set", "Key": "a", "Value": "aGVsbG8="}}]'),
    ("GET", "/v1/session/list"),
    ("PUT", "/v1/agent/check/pass/alive"),
    ("PUT", "/v1/agent/service/register", '{"Name": "same", "Port": 80}'),
    ("GET", "/v1/agent/services"),
    ("GET", "/v1/agent/service/svc1"),
    ("GET", "/v1/agent/checks"),
    ("GET", "/v1/agent/self"),
    ("GET", "/v1/agent/members"),
    ("GET", "/v1/agent/metrics"),
    ("GET", "/v1/agent/health/service/name/svc1"),
    ("GET", "/v1/catalog/services"),
    ("GET", "/v1/catalog/nodes"),
    ("GET", "/v1/catalog/node/n0"),
    ("GET", "/v1/catalog/service/svc1"),
    ("PUT", "/v1/catalog/register", '{"Node": "other", "Address": "10.1.1.1"}'),
    ("GET", "/v1/health/service/svc1?passing"),
    ("GET", "/v1/health/service/svc1?passing&tag=v1"),
    ("GET", "/v1/health/service/svc1?near=_agent"),
    ("GET", "/v1/health/service/svc1?filter=Service.Port==80"),
    ("GET", "/v1/health/service/missing"),
    ("GET", "/v1/health/node/n0"),
    ("GET", "/v1/health/checks/svc1"),
    ("GET", "/v1/health/state/any"),
    ("GET", "/v1/status/leader"),
    ("GET", "/v1/coordinate/nodes"),
    ("GET", "/v1/query"),
    ("GET", "/v1/query/near/execute"),
    ("GET", "/v1/operator/raft/configuration"),
    ("GET", "/v1/event/list"),
    ("PUT", "/v1/event/fire/deploy"),
    ("GET", "/v1/internal/ui/services"),
    ("GET", "/v1/internal/ui/nodes"),
]


def populate(agent: Agent) -> bool:
    """Create 20 services, a check, a prepared query and 201 keys. Return True on success."""
    try:
        agent.register_many()
        check = {"Name": "alive", "TTL": "600s", "Status": "passing"}
        agent.http("/v1/agent/check/register", "PUT", check)
        if not agent.http("/v1/query"):
            agent.http("/v1/query", "POST", {"Name": "near", "Service": {"Service": "svc1"}})
        keys = ["a", *(f"folder/{number % 10}/{number}" for number in range(200))]
        return all(agent.http(f"/v1/kv/{key}", "PUT", "hello") is True for key in keys)
    except OSError:
        return False


def cost_us(agent: Agent, request: tuple[str, ...]) -> float:
    """Repeat a request for one second and return the CPU microseconds per request."""
    method, path, *body = request
    script = WRK_SCRIPT.format(
        json.dumps(method), json.dumps(path), json.dumps(body[0]) if body else "nil"
    )
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        file.write(script)
        file.flush()
        before_s = agent.cpu_s()
        output = subprocess.run(
            [*WRK, "-c16", "-d1", "-s", file.name, f"http://{agent.address}:8500"],
            capture_output=True, text=True, check=True,
        ).stdout  # fmt: skip
    count = int(output.partition(" requests in")[0].split()[-1])
    return (agent.cpu_s() - before_s) / count * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", action="append", required=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("words", nargs="*")
    options = parser.parse_args()
    requests = [
        one for one in REQUESTS if not options.words or any(w in one[1] for w in options.words)
    ]
    found: defaultdict[tuple[tuple[str, ...], str], list[float]] = defaultdict(list)
    for _ in range(options.rounds):
        for command in options.bin:
            with running(1, Program(command)) as agents:
                until(populate, agents, time.monotonic(), 60)
                time.sleep(2)
                for request in requests:
                    found[request, command].append(cost_us(agents[0], request))
    for request in requests:
        costs = [statistics.median(found[request, command]) for command in options.bin]
        shown = "  ".join(f"{cost:7.0f} us ({cost / costs[0]:.2f})" for cost in costs)
        print(f"{shown}  {' '.join(request)}", flush=True)


if __name__ == "__main__":
    main()
