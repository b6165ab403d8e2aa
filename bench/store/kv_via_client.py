"""Measure a KV read as applications make it: through a client agent, with a token for one prefix.

Reports the median CPU time per read on the client and on the server, and its ratio to that of the
last program. The programs take turns, so that a change of load affects all alike. Requires wrk.
"""

import argparse
import json
import re
import statistics
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from bench.lib.agents import Agent, Program, running, wait_for, wait_for_each_other
from bench.lib.http_clients import WRK

KEYS = 500
ROOT = "5d0c7a3e-91b4-4f26-8c57-e2a9b61d04f8"
READER = "c81f4b92-07de-4a63-b5c9-3e6d2a7f8104"
TOKENS = {"master": ROOT, "agent": ROOT, "default": ROOT}
CONFIG = {
    "primary_datacenter": "dc1",
    "acl": {"enabled": True, "default_policy": "deny", "tokens": TOKENS},
}
READS = f"""local i = 0
request = function()
  i = i + 1
  return wrk.format("GET", "/v1/kv/app/" .. (i % {KEYS}), {{["X-Consul-Token"] = "{READER}"}})
end
"""


def fill(server: Agent) -> None:
    wait_for(lambda agent: agent.http("/v1/kv/app/0", "PUT", "hello"), server)
    for number in range(KEYS):
        server.http(f"/v1/kv/app/{number}", "PUT", "hello")
    rules = 'key_prefix "app/" { policy = "read" }'
    policy = server.http("/v1/acl/policy", "PUT", {"Name": "app", "Rules": rules})
    server.http("/v1/acl/token", "PUT", {"SecretID": READER, "Policies": [{"ID": policy["ID"]}]})


def cpu_us_per_read(
    server: Agent, client: Agent, script: Path, seconds: int
) -> tuple[float, float]:
    """Read on 16 connections, and return the cost on the client and on the server."""
    client_s, server_s = client.cpu_s(), server.cpu_s()
    output = subprocess.run(
        [*WRK, "-c16", f"-d{seconds}", "-s", script, f"http://{client.address}:8500"],
        capture_output=True, text=True, check=True,
    ).stdout  # fmt: skip
    count = re.search(r"([1-9]\d*) requests in", output)
    if count is None or "Non-2xx" in output or "Socket errors" in output:
        raise SystemExit(f"some reads failed:\n{output}")
    scale = 1e6 / int(count[1])
    return (client.cpu_s() - client_s) * scale, (server.cpu_s() - server_s) * scale


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", nargs="+", default=[Program.command, "consul"])
    parser.add_argument("--seconds", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        config, script = directory / "config.json", directory / "reads.lua"
        config.write_text(json.dumps(CONFIG))
        script.write_text(READS)
        clusters = []
        for position, command in enumerate(options.bin):
            program = Program(command, extra_flags=(f"-config-file={config}",), first=2 * position)
            server, client = agents = stack.enter_context(running(2, program))
            fill(server)
            wait_for_each_other(agents)
            wait_for(lambda agent: agent.http("/v1/kv/app/0"), client)
            clusters.append((server, client))
        rounds = [
            [cpu_us_per_read(*cluster, script, options.seconds) for cluster in clusters]
            for _ in range(options.rounds)
        ]
    medians = [
        [statistics.median(costs) for costs in zip(*of_program, strict=True)]
        for of_program in zip(*rounds, strict=True)
    ]
    for command, (client_us, server_us) in zip(options.bin, medians, strict=True):
        ratio = round((client_us + server_us) / sum(medians[-1]), 2)
        costs = {"client_us": round(client_us), "server_us": round(server_us), "ratio": ratio}
        print(json.dumps({"bin": command, **costs}))


if __name__ == "__main__":
    main()
