"""Measure the web UI's map of a large datacenter, in the browser and in the agent. Needs root.

    python -m bench.ui.map --hosts 5000 --seconds 12

One real server has stand-ins for the other hosts (`fleet.py`). Every second, five hosts and five
health checks fail or recover. Both pages with a map are measured, first with
few problems and then with a third of the hosts failed. A run takes under three minutes.

A tab's cost is the agent's CPU usage with the tab minus that without it. During both measurements,
DNS is queried every 10 ms, and a peer exchanges the member list with the agent. Besides the longest
wait, the result has the most CPU time that the agent's event loop used during one wait, which other
load on the machine does not inflate. The browser's time for a change is the CPU time of its main
thread.
"""

import argparse
import gc
import socket
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

from dnslib import DNSRecord

from bench.lib.agents import cpu_s
from bench.lib.namespace import enter_namespace
from bench.ui.browser import worked_ms
from bench.ui.fleet import ZONES, Fleet, check_of, running_fleet, zone_of
from gossip.config import PoolConfig
from gossip.wire import StreamEncoder
from gossip.wire.messages import PushPull
from tests.interop.browser import Browser, Page
from tests.interop.processes import wait_until

CHANGES_PER_S = 10
CHANGING_HOSTS = 50
PROBE_S = 0.01
SETTLE_S = 8
PAGES = {"first page": "", "Nodes": "dc1/nodes"}

FIRST_MAP = """new Promise((resolve) => {
    const look = () => document.querySelectorAll(".members a").length < %d
        ? requestAnimationFrame(look)
        : requestAnimationFrame(() => setTimeout(() => resolve(performance.now())));
    look();
})"""
"""Resolves to the time since navigation at which all tiles have been painted."""


class Churn:
    """Changes the state of hosts at a steady rate."""

    def __init__(self, fleet: Fleet) -> None:
        self._stand_ins, self._steps = fleet.stand_ins, count()
        self._witness, *others = (host for host in fleet.hosts if zone_of(host) != ZONES[1])
        self._hosts = others[:: max(1, len(others) // CHANGING_HOSTS)][:CHANGING_HOSTS]

    def run(self, duration_s: float, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Change hosts for `duration_s`, and call `meanwhile` every `PROBE_S`."""
        began_at = time.monotonic()
        for number in range(1, round(duration_s * CHANGES_PER_S) + 1):
            self._step()
            while time.monotonic() < began_at + number / CHANGES_PER_S:
                meanwhile()
                time.sleep(PROBE_S)

    def _step(self) -> None:
        turn, place = divmod(next(self._steps), len(self._hosts))
        host, is_recovery = self._hosts[place], turn % 2
        if place % 2:
            self._stand_ins.publish(host, check_of(host, "passing" if is_recovery else "critical"))
        elif is_recovery:
            self._stand_ins.start(host)
        else:
            self._stand_ins.fail(host, by=self._witness)


class AgentLoad(NamedTuple):
    percent: float
    """CPU usage, in percent of a core."""
    wait_ms: float
    """The longest wait for a DNS response."""
    loop_ms: float
    """The most CPU time that the event loop used during one wait."""

    def dns(self) -> str:
        return f"DNS waits {self.wait_ms:.0f} ms ({self.loop_ms:.0f} ms of CPU)"


def exchange_member_list(fleet: Fleet, *, age_s: float) -> None:
    """Fetch the agent's member list by push/pull, and send it back `age_s` later, as a peer."""

    def exchange(request: bytes) -> bytes:
        with socket.create_connection((fleet.agent.address, 8301)) as peer:
            peer.sendall(request)
            return b"".join(iter(partial(peer.recv, 1 << 20), b""))

    encoder = StreamEncoder(PoolConfig(), None, new_nonce=bytes)
    members = exchange(b"".join(encoder.encode(PushPull(False, ()), dialled=True)))
    time.sleep(age_s)
    assert len(exchange(members)) > len(members) / 2, "the agent refused the member list"


def agent_load(fleet: Fleet, churn: Churn, duration_s: float) -> AgentLoad:
    """Measure the agent during the churn."""
    query, pid = DNSRecord.question("server-1.node.consul").pack(), fleet.agent.process.pid
    schedstat = Path(f"/proc/{pid}/schedstat")
    waits_ms, worked = list[float](), list[float]()

    def loop_ms() -> float:
        return int(schedstat.read_text().split()[0]) / 1e6

    def probe() -> None:
        before_ms, sent_at = loop_ms(), time.monotonic()
        client.sendto(query, (fleet.agent.address, 8600))
        client.recv(4096)
        waits_ms.append(1000 * (time.monotonic() - sent_at))
        worked.append(loop_ms() - before_ms)

    before_s, began_at = cpu_s(pid), time.monotonic()
    with socket.socket(type=socket.SOCK_DGRAM) as client, ThreadPoolExecutor() as threads:
        client.settimeout(10)
        exchanged = threads.submit(exchange_member_list, fleet, age_s=duration_s / 4)
        churn.run(duration_s, probe)
        exchanged.result()
    percent = 100 * (cpu_s(pid) - before_s) / (time.monotonic() - began_at)
    return AgentLoad(percent, max(waits_ms), max(worked))


def browser_ms_per_change(fleet: Fleet, page: Page) -> list[float]:
    """Fail and restore one host several times. Return the browser's CPU time for each change.

    It covers all of the page's work in the following two seconds, not only that for the tile.
    """
    witness, host, found = fleet.hosts[1], fleet.hosts[2], []
    for _ in range(3):
        for change in (lambda one: fleet.stand_ins.fail(one, by=witness), fleet.stand_ins.start):
            before_ms = worked_ms(page)
            change(host)
            time.sleep(2)
            found.append(worked_ms(page) - before_ms)
    return found


def measure(fleet: Fleet, churn: Churn, browser: Browser, duration_s: float) -> None:
    size = len(fleet.hosts) + 1
    loads = dict[str, AgentLoad]()
    for name, path in PAGES.items():
        page = browser.open("about:blank")
        page.call("Network.setCacheDisabled", cacheDisabled=True)
        page.call("Performance.enable", timeDomain="threadTicks")
        before_s = cpu_s(fleet.agent.process.pid)
        page.go(f"http://{fleet.agent.address}:8500/ui/{path}")
        wait_until(lambda page=page: page.text("#top"), what="the page loads")
        usable_ms = page.run(FIRST_MAP % size)
        agent_ms = 1000 * (cpu_s(fleet.agent.process.pid) - before_s)
        print(
            f"  {name}: usable after {usable_ms:.0f} ms "
            f"(CPU: browser {worked_ms(page):.0f} ms, agent {agent_ms:.0f} ms)"
        )
        # A user's tab does not report each request to the developer tools.
        page.call("Network.disable")
        time.sleep(2)
        changes_ms = browser_ms_per_change(fleet, page)
        print(
            f"    a change costs the browser {statistics.median(changes_ms):.0f} ms, "
            f"at most {max(changes_ms):.0f}"
        )
        loads[name] = agent_load(fleet, churn, duration_s)
        page.close()
    # This comes last, so that what remains of the work on joins and failures counts against a tab.
    alone = agent_load(fleet, churn, duration_s)
    print(f"  no tab: agent {alone.percent:.1f}%; {alone.dns()}")
    for name, load in loads.items():
        print(
            f"  {name}: the tab costs the agent {load.percent - alone.percent:.1f}%; {load.dns()}"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--hosts", type=int, default=5000)
    parser.add_argument(
        "--seconds", type=float, default=12, help="of each measurement of the agent"
    )
    options = parser.parse_args()
    enter_namespace()
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        running_fleet(Path(folder), options.hosts) as fleet,
        Browser(Path(folder)) as browser,
    ):
        churn = Churn(fleet)
        gc.freeze()  # A long collection in this process would count as a wait for DNS.
        churn.run(SETTLE_S)
        print(f"{options.hosts} hosts, {CHANGES_PER_S} changes a second")
        measure(fleet, churn, browser, options.seconds)
        fleet.fail_zone(ZONES[1])
        churn.run(SETTLE_S)
        print("With a failed zone")
        measure(fleet, churn, browser, options.seconds)


if __name__ == "__main__":
    main()
