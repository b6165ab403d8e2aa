"""Measure how soon DNS is right after a change on a side of two, among whole simulated agents.

Every client runs an instance of `web`. Pairs of clients are cut off, each pair on its own, and one
event happens in each once it has noticed the cut. A time runs from the failed check, or from the
start of the new process, until DNS returns exactly the pair's healthy instances. A short answer
lacks one of those, and is not an error. Simulated agents need no CPU time, not even to start.

    python -m bench.membership.small_side_agents
    python -m bench.membership.small_side_agents --members 100 --pairs 5 --seed 2
"""

import argparse
import os
import signal
import tempfile
from dataclasses import dataclass
from enum import Enum
from math import inf
from pathlib import Path
from random import Random
from statistics import median

from tests.simulation.isolation import enter_simulation, run_forked

enter_simulation()

from tests.simulation.clients import Query, Request  # noqa: E402
from tests.simulation.cluster import Cluster  # noqa: E402
from tests.simulation.node import Node  # noqa: E402

SERVERS = ("s1", "s2", "s3")
CLIENTS_MAX = 254
"""All clients share one subnet, so a restarted one cannot tell its neighbor by the address."""
SETTLE_S, CUT_S, STEP_S = 6, 20, 0.1


class Event(Enum):
    CHECK = "The neighbor's check fails"
    CRASH = "Restart after SIGKILL"
    STOP = "Restart after SIGTERM, with leave_on_terminate = false"
    LEAVE = "Restart after SIGTERM, with default settings"


@dataclass
class Side:
    """Two clients, of which `viewer` is asked."""

    event: Event
    viewer: Node
    neighbor: Node
    write: Request | None = None
    query: Query | None = None
    right_after_s: float = inf
    short_count: int = 0

    def stop_viewer(self) -> None:
        self.viewer.send_signal(signal.SIGKILL if self.event is Event.CRASH else signal.SIGTERM)

    def begin(self) -> None:
        if self.event is Event.CHECK:
            check = {"Name": "broken", "ServiceID": "web", "TTL": "1h", "Status": "critical"}
            # The response waits for the lost servers, which would hold up the other sides.
            self.write = self.neighbor.begin("PUT", "agent/check/register", check)
        else:
            self.viewer.start(wait=False)

    def poll(self, elapsed_s: float) -> None:
        """Judge the last query if it has been answered, and send the next one."""
        if self.query is not None and self.query.is_done():
            answer, self.query = self.query.wait(), None
            healthy = [self.viewer] if self.event is Event.CHECK else [self.viewer, self.neighbor]
            expected, found = {one.ip for one in healthy}, set(answer.values)
            if found == expected:
                self.right_after_s = elapsed_s
            elif found < expected and answer.code in ("NOERROR", "NXDOMAIN"):
                self.short_count += 1
        if self.query is None and self.viewer.is_listening():
            self.query = Query(self.viewer, "web.service.consul", "A")


def cut_off_sides(cluster: Cluster, member_count: int, pair_count: int, rng: Random) -> list[Side]:
    """Start a datacenter, and return `pair_count` cut-off sides for each event."""
    servers = cluster.add(" ".join(SERVERS))
    names = (f"c{number + 1}" for number in range(member_count - len(servers)))
    clients = cluster.add(" ".join(names), services=[{"name": "web", "port": 80}])
    rng.shuffle(clients)
    sides = [Side(event, clients.pop(), clients.pop()) for event in [*Event] * pair_count]
    for side in sides:
        if side.event is Event.STOP:
            side.viewer.settings["leave_on_terminate"] = False
    for node in cluster.nodes:
        node.start()
    cluster.wait_until(lambda: all(len(side.viewer.members()) == member_count for side in sides))
    cluster.advance(SETTLE_S)
    # The pairs cannot tell this from a partition, and it saves CPU time.
    for node in (*servers, *clients):
        node.power_off()
    for side in sides:
        cluster.isolate(side.viewer, side.neighbor)
    cluster.advance(CUT_S)
    for side in sides:
        found = side.viewer.dns("web.service", "A").values
        assert set(found) == {side.viewer.ip, side.neighbor.ip}, "a side has not noticed the cut"
    return sides


def measure(cluster: Cluster, sides: list[Side], limit_s: float) -> None:
    restarting = [side for side in sides if side.event is not Event.CHECK]
    for side in restarting:
        side.stop_viewer()
    for side in restarting:
        side.viewer.wait_for_exit()
    began_at = cluster.now
    for side in sides:
        side.begin()
    for _ in cluster.during(limit_s, every_s=STEP_S):
        waiting = [side for side in sides if side.right_after_s == inf]
        if not waiting:
            return
        for side in waiting:
            side.poll(cluster.now - began_at)


def run(directory: Path, member_count: int, options: argparse.Namespace) -> None:
    cluster = Cluster(directory, options.seed)
    sides = cut_off_sides(cluster, member_count, options.pairs, Random(options.seed))
    measure(cluster, sides, options.limit)
    for event in Event:
        times = [side.right_after_s for side in sides if side.event is event]
        short_count = sum(side.short_count for side in sides if side.event is event)
        print(
            f"2 of {member_count}: {event.value}: median {median(times):.1f} s, "
            f"worst {max(times):.1f} s, {short_count} short answers"
        )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--members", type=int, nargs="+", default=[30, 100])
    parser.add_argument("--pairs", type=int, default=3, help="sides for each event")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--limit", type=float, default=300, help="simulated seconds for each run")
    options = parser.parse_args()
    if options.pairs < 1:
        parser.error("--pairs must be at least 1")
    fewest, most = len(SERVERS) + 2 * len(Event) * options.pairs, len(SERVERS) + CLIENTS_MAX
    if not all(fewest <= count <= most for count in options.members):
        parser.error(f"--members must be from {fewest} to {most} with --pairs {options.pairs}")
    for member_count in options.members:
        with tempfile.TemporaryDirectory(prefix=f"{os.getpid()}-") as directory:
            run_forked(run, Path(directory), member_count, options, cpu_s_max=0)


if __name__ == "__main__":
    main()
