"""Compare the throughput and CPU time of requests between executables.

    python -m bench.queries.throughput --bin consul --bin .venv/bin/svcmesh
        [--servers 3] [--traced] [--only dns,http,kv,distinct]

For each workload, prints the CPU time of all servers per request, which is stable on a busy
machine, and requests per second, which requires an idle one. Ratios to the first executable are in
parentheses. The executables run alternately, the load goes to the first server, and the results are
medians. With `--traced`, every request has a unique header value, as with a proxy or distributed
tracing. Requires dnsperf and wrk.

Most workloads repeat a few requests, which favors an agent that caches responses. The `distinct`
workloads instead read 5,000 services in turn, which is more than svcmesh's response cache holds.
These services have three instances with one check each, and are registered after the other
workloads have run.
"""

import argparse
import re
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict

from bench.lib.agents import Agent, Program, running, until
from bench.lib.external_nodes import register_external
from bench.lib.http_clients import WRK

GET = "request = function() return wrk.format(nil, nil, headers()) end"
PUT = """local i = 0
request = function()
  i = i + 1
  return wrk.format("PUT", "/v1/kv/bench/k" .. (i % 1000), headers(), "hello")
end"""
DISTINCT_SERVICES = [f"app{number}" for number in range(5000)]
GET_DISTINCT = f"""local i = 0
request = function()
  i = (i + 1) % {len(DISTINCT_SERVICES)}
  return wrk.format(nil, (wrk.path:gsub("NAME", "app" .. i)), headers())
end"""
PLAIN = "local function headers() return nil end\n"
TRACED = """local n = 0
local function headers()
  n = n + 1
  return {traceparent = string.format("00-%032x-%016x-01", n, n)}
end
"""
HTTP = {
    "http, health of a service": ("/v1/health/service/svc1?passing=1", GET, 16),
    "http, catalog of a service": ("/v1/catalog/service/svc1", GET, 16),
    "http, the agent's services": ("/v1/agent/services", GET, 16),
    "kv, read": ("/v1/kv/bench/a", GET, 16),
    "kv, written by 1": ("/", PUT, 1),
    "kv, written by 16": ("/", PUT, 16),
    "kv, written by 64": ("/", PUT, 64),
    "distinct, health": ("/v1/health/service/NAME?passing=1", GET_DISTINCT, 16),
    "distinct, catalog": ("/v1/catalog/service/NAME", GET_DISTINCT, 16),
}
NAMES = [f"svc{number}.service.consul" for number in range(20)]
DNS = {
    "dns, A": [f"{name} A" for name in NAMES],
    "dns, SRV": [f"{name} SRV" for name in NAMES],
    "dns, mixed": [
        "n0.node.consul A",
        *(f"{name} {kind}" for name in NAMES for kind in ("A", "SRV", "AAAA")),
        *(f"_svc{number}._tcp.service.consul SRV" for number in range(20)),
        *(f"no{number}.service.consul A" for number in range(10)),
    ],
}
KINDS = sorted({load.partition(",")[0] for load in (*DNS, *HTTP)})


def kinds(text: str) -> list[str]:
    """Parse the comma-separated workload types of `--only`."""
    found = text.split(",")
    if not set(found) <= set(KINDS):
        raise argparse.ArgumentTypeError(f"expected some of {','.join(KINDS)}: {text!r}")
    return found


def populate(agent: Agent) -> bool:
    """Create 20 services with three instances each and one key. Return True on success."""
    try:
        agent.register_many()
        return agent.http("/v1/kv/bench/a", "PUT", "hello") is True
    except OSError:
        return False


def run_wrk(agent: Agent, load: str, headers: str, seconds: int) -> int:
    """Run an HTTP workload and return the number of completed requests."""
    path, script, connections = HTTP[load]
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        file.write(headers + script)
        file.flush()
        output = subprocess.run(
            [*WRK, f"-c{connections}", f"-d{seconds}", "-s", file.name,
             f"http://{agent.address}:8500{path}"],
            capture_output=True, text=True, check=True,
        ).stdout  # fmt: skip
    if "Non-2xx" in output or "Socket errors" in output:
        raise SystemExit(f"{load}: {output}")
    return int(re.findall(r"(\d+) requests in", output)[0])


def run_dnsperf(agent: Agent, load: str, seconds: int) -> int:
    """Run a DNS workload and return the number of NOERROR and NXDOMAIN responses."""
    with tempfile.NamedTemporaryFile("w") as names:
        names.write("\n".join(DNS[load]) + "\n")
        names.flush()
        output = subprocess.run(
            ["dnsperf", "-s", agent.address, "-p", "8600", "-d", names.name, "-c", "8", "-e",
             "-l", str(seconds), "-Q", "900000"],
            capture_output=True, text=True, check=True,
        ).stdout  # fmt: skip
    return sum(int(count) for count in re.findall(r"(?:NOERROR|NXDOMAIN) (\d+)", output))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", action="append", required=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=4)
    parser.add_argument("--traced", action="store_true")
    parser.add_argument("--servers", type=int, default=1)
    parser.add_argument("--only", type=kinds, default=KINDS)
    options = parser.parse_args()
    headers = TRACED if options.traced else PLAIN
    loads = [one for one in (*DNS, *HTTP) if one.partition(",")[0] in options.only]
    found: defaultdict[tuple[str, str], list[tuple[float, float]]] = defaultdict(list)
    for _ in range(options.rounds):
        for command in options.bin:
            with running(options.servers, Program(command, options.servers)) as agents:
                agent = agents[0]
                until(populate, [agent], time.monotonic(), 60)
                time.sleep(2)
                for load in loads:
                    if load == "distinct, health":
                        register_external(agent, DISTINCT_SERVICES, 3)
                        time.sleep(2)
                    before_s, began_at = sum(map(Agent.cpu_s, agents)), time.monotonic()
                    if load in DNS:
                        count = run_dnsperf(agent, load, options.seconds)
                    else:
                        count = run_wrk(agent, load, headers, options.seconds)
                    spent_us = (sum(map(Agent.cpu_s, agents)) - before_s) / count * 1e6
                    found[load, command].append((spent_us, count / (time.monotonic() - began_at)))
    for load in loads:
        medians = [
            [*map(statistics.median, zip(*found[load, command], strict=True))]
            for command in options.bin
        ]
        costs, rates = zip(*medians, strict=True)
        shown = "  ".join(
            f"{cost:7.1f} us ({cost / costs[0]:.2f}) {rate:8.0f}/s ({rate / rates[0]:.2f})"
            for cost, rate in zip(costs, rates, strict=True)
        )
        print(f"{load:27} {shown}", flush=True)


if __name__ == "__main__":
    main()
