"""Measure one agent while much fails at once, in simulation with CPU time on the clock.

    python -m bench.fleet.correlated checks    all checks turn critical within ten seconds
    python -m bench.fleet.correlated zone      many hosts go silent, and `doctor` is run

With `checks`, the agent is the root of the broadcast tree. The members shorten their outputs as an
agent does, or with `--whole` send them with the status, as agents of 1.3.0 do.
"""

import argparse
import asyncio
import json
from collections import defaultdict
from collections.abc import Callable
from itertools import count, product

from bench.lib.costed import costed_cluster, exit_with_verdict, start_meter
from bench.lib.crowd import CONFIG, Crowd, check_of
from bench.lib.crowd_gossip import name_of, number_of
from gossip.wire.messages import Dead, Suspect
from svcmesh.catalog.replica.messages import Detour, Page, Relay
from svcmesh.catalog.replica.sending.flow_control import Lane, PageQueue, lane_of
from svcmesh.catalog.replica.sending.long_outputs import LongOutputs
from tests.simulation.cluster import Cluster

TICKS, TICK_S = 100, 0.1
ERROR = "HTTP GET http://127.0.0.1:8080/health: 503 Service Unavailable Output: "


class FailingChecks:
    """Sends check results up to the root, and records when each has reached all its children."""

    def __init__(self, crowd: Crowd, options: argparse.Namespace) -> None:
        self.delays_s: list[float] = []
        self.needed_packets = 0
        """The number of packets that reach the root, times the number of its children."""
        self._crowd, self._options, self._numbers = crowd, options, count()
        self._children = {*map(number_of, crowd.tree.subtree(crowd.agent_name, 0).children)}
        self._pending: dict[object, tuple[float, set[int]]] = {}
        """When each result was sent, and the children that it has not reached."""
        peers = 0 if options.whole else crowd.size
        self._outputs = LongOutputs(CONFIG, peer_count=lambda: peers, now=0, rng=crowd.rng)
        crowd.on_relay = self._note_relay

    async def run(self) -> None:
        checks = list(product(range(self._options.instances), range(self._crowd.size)))
        for tick in range(TICKS):
            batches = defaultdict[str, list[Page]](list)
            for instance, number in checks[tick::TICKS]:
                path = [*self._crowd.tree.ancestors(name_of(number)), name_of(number)]
                batches[path[1]].append(self._fail(number, instance))
            for child, pages in batches.items():
                self._send_up(number_of(child), pages)
            await asyncio.sleep(TICK_S)

    def _fail(self, number: int, instance: int) -> Page:
        output = f"{ERROR}{number} ".ljust(self._options.output_bytes, "x")
        check = self._outputs.hold(check_of(number, instance, "critical", output), None, now=0)
        page = self._crowd.write(number, [check])
        sent_at = self._crowd.gossip.loop.time()
        self._pending[page.origin, page.through] = sent_at, set(self._children)
        return page

    def _send_up(self, child: int, pages: list[Page]) -> None:
        queues = {lane: PageQueue(lane, CONFIG) for lane in Lane}
        for page in pages:
            queues[lane_of([page], CONFIG)].put(page)
        for queue in queues.values():
            while queue:
                self._crowd.send(child, Relay(next(self._numbers), 0, None, queue.take_packet()))
                self.needed_packets += len(self._children)

    def _note_relay(self, number: int, relay: Relay) -> None:
        for page in relay.pages:
            sent_at, missing = self._pending.get((page.origin, page.through), (0.0, set()))
            if missing == {number}:
                self._crowd.apply([page])
                self.delays_s.append(self._crowd.gossip.loop.time() - sent_at)
            missing.discard(number)


def fail_checks(cluster: Cluster, crowd: Crowd, options: argparse.Namespace) -> dict[str, bool]:
    names = (f"agent-{number}" for number in count())
    agent = crowd.start_agent(cluster, next(n for n in names if crowd.tree.parent(n) is None))
    agent.dns("svc7.service", "A")
    cluster.advance(3)
    checks, meter = FailingChecks(crowd, options), start_meter(agent)
    crowd.gossip.launch(checks.run())
    cluster.advance(TICKS * TICK_S + 2)
    total, timely = crowd.size * options.instances, sum(one <= 2 for one in checks.delays_s)
    packets = crowd.from_agent[Relay] + crowd.from_agent[Detour]
    print(f"{timely} of {total} results reached all children within 2 s")
    print(f"the slowest that arrived took {max(checks.delays_s, default=0):.2f} s")
    print(f"the root used {meter()}")
    print(f"it sent {packets} packets, and {checks.needed_packets} were needed")
    return {
        "every result reaches all children within 2 s": timely == total,
        "the root's DNS has no instance left": not agent.dns("svc7.service", "A").values,
        "at most twice the needed packets": packets <= 2 * checks.needed_packets,
    }


def fail_zone(cluster: Cluster, crowd: Crowd, options: argparse.Namespace) -> dict[str, bool]:
    agent = crowd.start_agent(cluster, "agent")
    cluster.advance(3)
    lost = range(crowd.size - (options.silent or crowd.size // 3), crowd.size)

    async def announce(make_messages: Callable[[str], list[object]]) -> None:
        for number in lost:
            crowd.gossip.send(0, *make_messages(name_of(number)))
            await asyncio.sleep(1 / len(lost))

    def run_doctor(when: str) -> float:
        asked_at = cluster.now
        report = json.loads(agent.begin("GET", "agent/doctor").wait(120).text)
        untested = sum(not member["Tested"] for member in report["Members"])
        took_s = cluster.now - asked_at
        print(f"doctor {when}: {took_s:.1f} s, {untested} members not tested")
        print("\n".join(f"    {text[:150]}" for text in report["Problems"][:5]))
        return took_s

    for number in lost:
        crowd.gossip.silence(number)
    crowd.gossip.launch(announce(lambda name: [Suspect(1, name, name_of(n)) for n in (0, 1)]))
    cluster.advance(1.5)
    rows = agent.get("health/service/svc7?routed")
    is_omitted = not any(number_of(row["Node"]["Node"]) in lost for row in rows)
    took_s = run_doctor(f"while {len(lost)} hosts are suspected")
    crowd.gossip.launch(announce(lambda name: [Dead(1, name, name_of(0))]))
    cluster.advance(5)
    took_s = max(took_s, run_doctor("after they have failed"))
    return {
        "lookups omit the hosts within 1.5 s, unless they are the majority": (
            is_omitted or 2 * len(lost) > crowd.size
        ),
        "doctor answers within 15 s": took_s <= 15,
    }


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    events = {"checks": fail_checks, "zone": fail_zone}
    parser.add_argument("event", choices=events)
    parser.add_argument("--members", type=int, default=1000)
    parser.add_argument("--instances", type=int, default=10, help="per member")
    parser.add_argument("--output-bytes", type=int, default=2000)
    parser.add_argument("--whole", action="store_true", help="do not shorten outputs")
    parser.add_argument("--silent", type=int, help="hosts that fail; by default a third")
    options = parser.parse_args()
    with costed_cluster() as cluster:
        targets = events[options.event](cluster, Crowd(options.members, options.instances), options)
    exit_with_verdict(targets)


if __name__ == "__main__":
    main()
