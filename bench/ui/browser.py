"""Measure the web UI in Chromium: first load, filtering a long list, and an open tab's cost.

    python -m bench.ui.browser --instances 10000 --minutes 10

Runs one agent. The instances are on external nodes, ten per node. While the tab is open, five
checks per second change status. The agent's CPU usage is measured without the tab for a tenth of
`--minutes`, and then with it for `--minutes`.
"""

import argparse
import http.client
import json
import statistics
import tempfile
import time
from pathlib import Path

import psutil

from tests.interop.browser import Browser, Page
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

ADDRESS = "127.0.84.1"
CHANGES_PER_S = 5
LETTERS = "n0042"

FIRST_VIEW = """new Promise((resolve) => {
    const note = (list) => resolve({
        ms: list.getEntries().at(-1).startTime,
        bytes: ["navigation", "resource"].flatMap((kind) => performance.getEntriesByType(kind))
            .reduce((sum, one) => sum + one.transferSize, 0),
    });
    const observer = new PerformanceObserver(note);
    // Wait, because the content has not been painted yet.
    setTimeout(() => observer.observe({type: "largest-contentful-paint", buffered: true}), 200);
})"""

KEY_STROKE = """(() => {
    const input = document.querySelector("input[type=search]");
    input.value = %s;
    input.dispatchEvent(new Event("input"));
    document.body.offsetHeight;
})()"""


class Checks:
    """Registers instances and changes the status of their checks."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._connection = http.client.HTTPConnection(ADDRESS, 8500)
        self._is_critical = False

    def put(self, number: int, status: str) -> None:
        node, place = divmod(number, 10)
        body = {
            "Node": f"n{node:04}", "Address": f"10.0.{node // 250}.{node % 250}",
            "Service": {"ID": f"big-{place}", "Service": "big", "Port": 80 + place, "Tags": ["v1"]},
            "Check": {"CheckID": f"c{place}", "Name": "c", "ServiceID": f"big-{place}",
                      "Status": status, "Output": f"{status} at {time.time():.0f}"},
        }  # fmt: skip
        self._connection.request("PUT", "/v1/catalog/register", json.dumps(body))
        self._connection.getresponse().read()

    def change_for(self, duration_s: float) -> None:
        ends_at = time.monotonic() + duration_s
        number = 0
        while time.monotonic() < ends_at:
            self._is_critical ^= number % 20 == 0
            self.put(number % 20, "critical" if self._is_critical else "passing")
            number += 1
            time.sleep(1 / CHANGES_PER_S)


def share_of_core(agent: Svcmesh, checks: Checks, duration_s: float) -> float:
    """Change checks for `duration_s` and return the agent's CPU usage in percent of a core."""
    process = psutil.Process(agent.process.pid)
    before, began = sum(process.cpu_times()[:2]), time.monotonic()
    checks.change_for(duration_s)
    return 100 * (sum(process.cpu_times()[:2]) - before) / (time.monotonic() - began)


def worked_ms(page: Page) -> float:
    """Return the CPU time that the page's main thread has used, in milliseconds."""
    metrics = page.call("Performance.getMetrics")["metrics"]
    return 1e3 * next(float(one["value"]) for one in metrics if one["name"] == "TaskDuration")


def heap_mb(page: Page) -> float:
    page.call("HeapProfiler.collectGarbage")
    return float(page.call("Runtime.getHeapUsage")["usedSize"]) / 1e6


def measure(options: argparse.Namespace, folder: Path) -> None:
    agent = Svcmesh("n1", ADDRESS, folder, "-server", "-bootstrap", "-ui")
    root = f"http://{ADDRESS}:8500/ui/"
    with killed_on_exit(agent), Browser(folder) as browser:
        agent.wait_until_up()
        wait_until(lambda: agent.http("/v1/status/leader"), what="a leader")
        checks = Checks(options.instances)
        for number in range(20):
            checks.put(number, "passing")

        views = []
        for _ in range(5):
            page = browser.open("about:blank")
            page.call("Network.setCacheDisabled", cacheDisabled=True)
            page.call("Performance.enable", timeDomain="threadTicks")
            page.go(root)
            page.wait_for("All is well")
            views.append(page.run(FIRST_VIEW) | {"work_ms": worked_ms(page)})
            page.close()
        first_ms, work_ms = (
            statistics.median(view[key] for view in views) for key in ("ms", "work_ms")
        )
        size_kb = views[0]["bytes"] / 1e3
        print(f"first view: {first_ms:.0f} ms, {work_ms:.0f} ms CPU, {size_kb:.0f} kB")

        duration_s = 60 * options.minutes
        alone = share_of_core(agent, checks, duration_s / 10)
        page = browser.open(root)
        page.wait_for("Latest changes")
        before_mb = heap_mb(page)
        watched = share_of_core(agent, checks, duration_s)
        grown_mb = heap_mb(page) - before_mb
        print(
            f"{options.minutes:g} minutes with {CHANGES_PER_S} changes a second: the tab grew by "
            f"{grown_mb:.1f} MB; the agent took {alone:.1f} % of a core without it, "
            f"{watched:.1f} % with it"
        )
        page.close()

        for number in range(options.instances):
            checks.put(number, "passing")
        page = browser.open(f"{root}dc1/services/big")
        page.call("Performance.enable", timeDomain="threadTicks")
        page.wait_for(f"{options.instances:,} instances")
        strokes = []
        for count in (*range(1, len(LETTERS) + 1), 0):
            before_ms = worked_ms(page)
            page.run(KEY_STROKE % json.dumps(LETTERS[:count]))
            strokes.append(worked_ms(page) - before_ms)
        assert page.run("document.querySelectorAll('.rows li').length") < 100
        print(
            f"a keystroke in the filter of {options.instances} instances: "
            f"{statistics.median(strokes):.0f} ms CPU, {max(strokes):.0f} at most"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--instances", type=int, default=10_000)
    parser.add_argument("--minutes", type=float, default=10)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        measure(parser.parse_args(), Path(folder))


if __name__ == "__main__":
    main()
