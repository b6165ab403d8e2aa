"""Measure the cost of the web UI's overview, with 200 problems and one change per second.

    python -m bench.ui.overview --services 3000 --pages 50 --seconds 20
    python -m bench.ui.overview --program OLD/bin/svcmesh --program NEW/bin/svcmesh

Each tab is simulated by a client that polls the overview as `ui/files/live.js` does. Every failing
service was upgraded, and had a key changed, just before it failed. Event loop pauses are measured
from outside, as the response time of a trivial request, so other load on the host inflates them.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from itertools import count
from pathlib import Path
from typing import NamedTuple

import aiohttp
import psutil

from tests.interop.processes import Child, fetch, wait_until

ADDRESS = "127.0.84.9"
BASE = f"http://{ADDRESS}:8500/v1"
PROBLEMS = 200
PROBE_S = 0.01
PACE_S = 0.7
BYTES_PER_S = 1_000_000
"""A tab pauses for `PACE_S` after each response, plus one second per this many bytes."""


class Result(NamedTuple):
    idle_percent: float
    """The agent's CPU usage without any tab."""
    watched_percent: float
    overview_ms: float
    """The agent's CPU time to rebuild the overview once, including the change that requires it."""
    pause_ms: float
    response_bytes: int


async def register(
    session: aiohttp.ClientSession, number: int, status: str, version: str = "1"
) -> None:
    name = f"s{number}"
    body = {
        "Node": f"m{number // 10}", "Address": "10.0.0.1",
        "Service": {"ID": name, "Service": name, "Port": 80, "Meta": {"version": version}},
        "Check": {"CheckID": name, "Name": "c", "ServiceID": name, "Status": status,
                  "Output": f"connection refused: db-{name}.example.com"},
    }  # fmt: skip
    async with session.put(f"{BASE}/catalog/register", json=body) as response:
        assert response.ok, await response.text()


async def watch_overview(session: aiohttp.ClientSession, sizes: list[int]) -> None:
    """Simulate one tab, and append the size of each changed response to `sizes`."""
    index = ""
    while True:
        wait = {"index": index, "wait": "60s"} if index else {}
        async with session.get(f"{BASE}/agent/overview", params=wait) as response:
            body = await response.read()
        if index != response.headers["X-Consul-Index"]:
            index = response.headers["X-Consul-Index"]
            sizes.append(len(body))
            await asyncio.sleep(PACE_S + len(body) / BYTES_PER_S)


async def probe(session: aiohttp.ClientSession, delays_s: list[float]) -> None:
    """Send a trivial request every `PROBE_S`, and append each response time to `delays_s`."""
    while True:
        sent_at = time.monotonic()
        async with session.get(f"{BASE}/status/leader") as response:
            await response.read()
        delays_s.append(time.monotonic() - sent_at)
        await asyncio.sleep(PROBE_S)


async def stage_incident(session: aiohttp.ClientSession, services: int) -> None:
    for first in range(0, services, 50):
        numbers = range(first, min(first + 50, services))
        await asyncio.gather(*(register(session, number, "passing") for number in numbers))
    for number in range(PROBLEMS):
        async with session.put(f"{BASE}/kv/config/s{number}/pool", data="10") as response:
            assert response.ok, await response.text()
        await register(session, number, "passing", "2")
        await register(session, number, "critical", "2")


async def measure(process: psutil.Process, options: argparse.Namespace) -> Result:
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        await stage_incident(session, options.services)
        statuses = ("passing" if number % 2 else "critical" for number in count())

        def cpu_s() -> float:
            return float(sum(process.cpu_times()[:2]))

        async def cpu_percent() -> float:
            before_s, began_at = cpu_s(), time.monotonic()
            while time.monotonic() - began_at < options.seconds:
                await register(session, PROBLEMS, next(statuses))
                await asyncio.sleep(1)
            return 100 * (cpu_s() - before_s) / (time.monotonic() - began_at)

        idle = await cpu_percent()
        sizes: list[int] = []
        delays_s: list[float] = []
        tabs = [asyncio.create_task(watch_overview(session, sizes)) for _ in range(options.pages)]
        # The probe costs CPU time too, so it has a phase of its own.
        probing = asyncio.create_task(probe(session, delays_s))
        await cpu_percent()
        probing.cancel()
        watched = await cpu_percent()
        for tab in tabs:
            tab.cancel()
        before_s = cpu_s()
        for _ in range(options.rebuilds):
            await register(session, PROBLEMS, next(statuses))
            async with session.get(f"{BASE}/agent/overview") as response:
                await response.read()
        overview_ms = 1000 * (cpu_s() - before_s) / options.rebuilds
        return Result(idle, watched, overview_ms, 1000 * max(delays_s), sizes[-1])


def run(program: list[str], options: argparse.Namespace) -> Result:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        flags = "-node", "n1", "-bind", ADDRESS, "-client", ADDRESS, "-data-dir", f"{folder}/n1"
        agent = Child([*program, "agent", *flags, "-server", "-bootstrap"], Path(folder, "log"))
        try:
            wait_until(lambda: b":8300" in fetch(f"{BASE}/status/leader"), what=agent.output)
            # Registrations before the agent is ready are not logged as changes.
            wait_until(lambda: b'"Ready":true' in fetch(f"{BASE}/agent/overview"), what="readiness")
            return asyncio.run(measure(psutil.Process(agent.process.pid), options))
        finally:
            agent.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--services", type=int, default=3000)
    parser.add_argument("--pages", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=20, help="of each of three phases")
    parser.add_argument("--rebuilds", type=int, default=200)
    parser.add_argument("--program", action="append", help="repeat to compare with the first")
    options = parser.parse_args()
    first = None
    for program in options.program or [None]:
        result = run([program] if program else [sys.executable, "-m", "svcmesh_cli"], options)
        first = first or result
        print(
            f"{program or 'this checkout'}: {options.services} services, {PROBLEMS} problems\n"
            f"  overview: {result.overview_ms:.1f} ms of CPU time "
            f"({result.overview_ms / first.overview_ms - 1:+.0%}), "
            f"{result.response_bytes / 1e3:.0f} kB before compression\n"
            f"  {options.pages} pages: {result.watched_percent:.1f} % of a core, "
            f"{result.idle_percent:.1f} % without them\n"
            f"  longest event loop pause: at most {result.pause_ms:.0f} ms"
        )


if __name__ == "__main__":
    main()
