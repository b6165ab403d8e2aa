"""Measure how long the overview and the list of services take to load, with many services.

    python -m bench.ui.services --services 5000 [OTHER_CHECKOUT]

With another checkout, such as an earlier release, the loads of the two alternate.
"""

import argparse
import http.client
import json
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

PAGES = {"overview": ("", ".tiles li"), "services": ("dc1/services", ".rows li")}
"""Each page's path, and an element that appears with its content."""
TIMER = """window.loaded = new Promise((resolve) => new MutationObserver(() => {
    if (document.querySelector(%r)) resolve(performance.now());
}).observe(document, { subtree: true, childList: true }))"""


def register(agent: Svcmesh, number: int) -> None:
    """Register a service with one instance. There are ten on each external node."""
    node, name = number // 10, f"service-{number}"
    body = {
        "Node": f"n{node:04}", "Address": f"10.0.{node // 250}.{node % 250}",
        "Service": {"Service": name, "Port": 80, "Tags": ["v1"]},
        "Check": {"CheckID": name, "Name": "c", "ServiceID": name, "Status": "passing"},
    }  # fmt: skip
    connection = http.client.HTTPConnection(agent.address, 8500)
    connection.request("PUT", "/v1/catalog/register", json.dumps(body))
    connection.getresponse().read()
    connection.close()


def load_ms(browser: Browser, agent: Svcmesh, path: str, selector: str) -> float:
    page = browser.open(f"http://{agent.address}:8500/ui/{path}", TIMER % selector)
    wait_until(lambda: page.text(selector), what=path)
    found = float(page.run("loaded"))
    page.close()
    return found


def measure(options: argparse.Namespace, folder: Path) -> None:
    trees = {"this": None} | ({"other": options.other} if options.other else {})
    agents = [
        Svcmesh(name, f"127.0.84.{number}", folder, "-server", "-bootstrap", "-ui", tree=tree)
        for number, (name, tree) in enumerate(trees.items(), 1)
    ]
    times = defaultdict[tuple[str, str], list[float]](list)
    with killed_on_exit(*agents), Browser(folder) as browser:
        for agent in agents:
            agent.wait_until_synced()
            for number in range(options.services):
                register(agent, number)
        for _ in range(options.rounds):
            # The first load after the other page is slower, whichever agent serves it.
            agents.reverse()
            for name, page in PAGES.items():
                for agent in agents:
                    times[name, agent.name].append(load_ms(browser, agent, *page))
    for (name, tree), found in sorted(times.items()):
        print(f"{name}, {tree}: median {statistics.median(found):.0f} ms, first {found[0]:.0f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("other", type=Path, nargs="?")
    parser.add_argument("--services", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=15)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        measure(parser.parse_args(), Path(folder))


if __name__ == "__main__":
    main()
