"""Measure the cost of many open web UI tabs, with 200 problems and one change per second.

    bench/pages.py --pages 50 --seconds 20

Each tab is simulated by a client that polls the overview as `ui/files/live.js` does.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

import aiohttp
import psutil

from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

ADDRESS = "127.0.84.9"
BASE = f"http://{ADDRESS}:8500/v1"
PROBLEMS = 200
PACE_S = 0.7
BYTES_PER_S = 1_000_000
"""A tab pauses for `PACE_S` after each response, plus one second per this many bytes."""


async def set_check_status(session: aiohttp.ClientSession, number: int, status: str) -> None:
    name = f"s{number}"
    body = {
        "Node": f"m{number // 10}", "Address": "10.0.0.1",
        "Service": {"ID": name, "Service": name, "Port": 80},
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


async def measure(process: psutil.Process, pages: int, duration_s: float) -> None:
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        for number in range(PROBLEMS):
            await set_check_status(session, number, "critical")

        async def share() -> float:
            before, began_at = sum(process.cpu_times()[:2]), time.monotonic()
            is_passing = False
            while time.monotonic() - began_at < duration_s:
                is_passing = not is_passing
                await set_check_status(session, PROBLEMS, "passing" if is_passing else "critical")
                await asyncio.sleep(1)
            return 100 * (sum(process.cpu_times()[:2]) - before) / (time.monotonic() - began_at)

        alone = await share()
        answers: list[int] = []
        tasks = [asyncio.create_task(watch_overview(session, answers)) for _ in range(pages)]
        watched = await share()
        for task in tasks:
            task.cancel()
        print(
            f"{pages} pages: {watched:.1f} % of a core, {alone:.1f} % without them; "
            f"{len(answers) / duration_s:.0f} responses/s, {answers[-1] / 1e3:.0f} kB each "
            "before compression"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--pages", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=20)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        agent = Svcmesh("n1", ADDRESS, Path(folder), "-server", "-bootstrap", "-ui")
        with killed_on_exit(agent):
            agent.wait_until_up()
            wait_until(lambda: agent.http("/v1/status/leader"), what="a leader")
            process = psutil.Process(agent.process.pid)
            asyncio.run(measure(process, options.pages, options.seconds))


if __name__ == "__main__":
    main()
