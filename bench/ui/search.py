"""Measure how long the web UI's search blocks the event loop in a large cluster.

    python -m bench.ui.search --instances 10000 --services 2000 --keys 50000

Search terms that could come from an alert are sent to a client agent. It searches the catalog
locally and has its server search the KV store. Both agents record the CPU time of each event loop
iteration, during which no other request is served. CPU time is unaffected by other processes.
Finally the server is killed, to show what the search finds without servers.
"""

import argparse
import asyncio
import base64
import http.client
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from urllib.parse import quote

from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

ADDRESS = "127.0.87."
PER_NODE = 10
PER_TRANSACTION = 64
TIMES = 5
MIN_RECORDED_S = 0.001
"""Shorter event loop iterations are not recorded."""
TEXTS = ("web-77", "10.0.3.7:8003", "canary", "team=shop", "refused", "dark-mode", "e")
"""Search terms: an ID, address, tag, metadata, check output, key, and a very common letter."""


def run_agent(log: str, arguments: list[str]) -> int:
    """Run an agent that writes the timestamp and CPU time of slow loop iterations to `log`."""
    from svcmesh_cli.main import main as run

    passes = Path(log).open("w", buffering=1)  # noqa: SIM115 -- stays open until exit
    loop = asyncio.BaseEventLoop
    run_once = loop._run_once

    def timed_run_once(self: asyncio.BaseEventLoop) -> None:
        began_s = time.thread_time()
        run_once(self)
        took_s = time.thread_time() - began_s
        if took_s > MIN_RECORDED_S:
            passes.write(f"{time.time()} {took_s}\n")

    loop._run_once = timed_run_once
    sys.argv = ["svcmesh", *arguments]
    return run()


class InstrumentedAgent(Svcmesh):
    """An agent that is started through `run_agent`, so that it records slow loop iterations."""

    def begin(self) -> None:
        self.passes = self.log.with_suffix(".passes")
        at = self._command.index("svcmesh_cli") - 1  # after the interpreter
        self._command[at : at + 2] = ["-m", __spec__.name, "--as-agent", str(self.passes)]
        super().begin()

    def longest_ms(self, since_utc: float) -> float:
        lines = [line.split() for line in self.passes.read_text().splitlines()]
        return max((1e3 * float(took) for at, took in lines if float(at) >= since_utc), default=0.0)


def send(address: str, requests: Iterable[tuple[str, object]]) -> None:
    connection = http.client.HTTPConnection(address, 8500)
    for path, body in requests:
        connection.request("PUT", path, json.dumps(body))
        answer = connection.getresponse()
        text = answer.read()
        assert answer.status == 200, text


def instances(count: int, services: int) -> Iterator[tuple[str, object]]:
    for number in range(count):
        node, place = divmod(number, PER_NODE)
        service = f"{('web', 'orders', 'mail', 'db')[number % 4]}-{number % services}"
        is_critical = number % 200 == 0
        yield "/v1/catalog/register", {
            "Node": f"app-{node:04}", "Address": f"10.0.{node // 250}.{node % 250}",
            "Service": {
                "ID": f"{service}-{node}", "Service": service, "Port": 8000 + place,
                "Tags": ["v2.1.0", "canary" if number % 50 == 0 else "stable"],
                "Meta": {"team": "shop" if number % 20 == 0 else "core", "version": "2.1.0"},
            },
            "Check": {
                "CheckID": f"c{place}", "Name": "HTTP", "ServiceID": f"{service}-{node}",
                "Status": "critical" if is_critical else "passing",
                "Output": "connection refused" if is_critical else "HTTP GET: 200 OK",
            },
        }  # fmt: skip


def keys(count: int) -> Iterator[tuple[str, object]]:
    value = base64.b64encode(b'{"enabled": true, "share": 7}' * 4).decode()
    last = ("dark-mode", "limits", "hosts", "owner")
    for first in range(0, count, PER_TRANSACTION):
        names = [
            f"config/production/service-{number // 20}/{last[number % 4]}-{number}"
            for number in range(first, min(count, first + PER_TRANSACTION))
        ]
        yield "/v1/txn", [{"KV": {"Verb": "set", "Key": name, "Value": value}} for name in names]


def measure(options: argparse.Namespace, folder: Path) -> None:
    server = InstrumentedAgent("s1", f"{ADDRESS}1", folder, "-server", "-bootstrap")
    client = InstrumentedAgent("c1", f"{ADDRESS}2", folder, "-retry-join", server.address)
    with killed_on_exit(server, client):
        for agent in (server, client):
            agent.wait_until_up()
        wait_until(lambda: server.http("/v1/status/leader"), what="a leader")
        send(server.address, instances(options.instances, options.services))
        send(server.address, keys(options.keys))
        wait_until(
            lambda: client.http("/v1/agent/overview")["Instances"] > options.instances,
            what="the client knows all instances",
        )
        time.sleep(5)  # let background writes and counting finish

        def search(text: str, place: str) -> None:
            took_ms, began_utc = list[float](), time.time()
            for _ in range(TIMES):
                began_at = time.monotonic()
                found = client.http(f"/v1/agent/find?text={quote(text)}&in={place}")
                took_ms.append(1e3 * (time.monotonic() - began_at))
            print(
                f"{text:14} in {place:14}: {statistics.median(took_ms):4.0f} ms, "
                f"{sum(found['Totals'].values())} found; longest loop iteration "
                f"{client.longest_ms(began_utc):.1f} ms on the client, "
                f"{server.longest_ms(began_utc):.1f} ms on the server"
            )

        for text in TEXTS:
            search(text, "catalog,store")
        search("share", "values")
        server.kill()
        for text in TEXTS:
            found = client.http(f"/v1/agent/find?text={quote(text)}")
            print(f"{text:14} without servers: {found['Totals']}, missing {found['Missing']}")


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--instances", type=int, default=10_000)
    parser.add_argument("--services", type=int, default=2000)
    parser.add_argument("--keys", type=int, default=50_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        measure(options, Path(folder))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--as-agent"]:
        sys.exit(run_agent(sys.argv[2], sys.argv[3:]))
    main()
