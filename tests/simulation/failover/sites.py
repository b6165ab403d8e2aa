"""Builds and runs schedules with seven or more datacenters, such as:

sites 1 0.03 0.004 0.2 0.15 0.28 0.09; fail link 2; wait 20; idle 100; fail uplink; wait 10

Each site is a datacenter. dc1 has the agents whose lookups are checked, and each other site has one
server with an instance of every service.
"""

import signal
from functools import partial
from itertools import combinations
from random import Random

from tests.simulation.failover.expectations import Contact
from tests.simulation.failover.lookups import TimedLookups
from tests.simulation.failover.schedules import run_steps
from tests.simulation.failover.site_expectations import IN_USE_AFTER_S, Expectation
from tests.simulation.node import STOP_S_MAX, Node

ROUND_TRIPS_S = (0.004, 0.015, 0.03, 0.06, 0.09, 0.12, 0.15, 0.2, 0.24, 0.28)
WAITS_S = (1, 5, 8, 20, 20, 40)
IDLE_S = 100
"""Long enough for the watches of an unused name to end."""
LOOKUP_EVERY_S = 0.5
NAMES = ("web.service", "db.service", "web.query", "db.query")
"""`web` fails over by `NearestN`, and `db` by a list in the same order."""
LISTED_MAX = 6
"""The length of that list."""


def random_schedule(seed):
    rng = Random(seed)
    round_trips_s = rng.sample(ROUND_TRIPS_S, rng.randint(6, 9))
    steps = [f"sites {rng.choice((1, 1, 3))} {' '.join(map(str, round_trips_s))}"]
    failed = set()
    for _ in range(5):
        if rng.random() < 0.2 and not failed:
            steps.append(f"idle {IDLE_S}")
        what = rng.choice(("uplink", "uplink", "link", "link", "servers", "restart"))
        if what == "restart":
            steps.append("restart")
        elif what in failed:
            steps.append(f"repair {what}")
            failed.remove(what)
        else:
            steps.append(f"fail link {rng.randint(1, 4)}" if what == "link" else f"fail {what}")
            failed.add(what)
        steps.append(f"wait {rng.choice(WAITS_S)}")
    return "; ".join([*steps, *(f"repair {what}" for what in sorted(failed)), "wait 20"])


def run_schedule(cluster, schedule):
    """Run a schedule up to the first step that violates an invariant. Return the violations."""
    return run_steps(SiteSteps(cluster), cluster, f"{schedule}; finish")


class SiteSteps:
    def __init__(self, cluster):
        self._cluster, self.violations = cluster, {}
        self._lookups = TimedLookups()
        self._contacts = {}
        """The `Contact` of each remote site by number, nearest first."""
        self._cut = {}
        """The sites that the faults `link` and `uplink` have cut off from dc1."""
        self._stopped = set()
        """The servers of dc1 that are down, or are stopping."""
        self._expectations = {}
        """One for each agent and name, until that agent stops and so forgets its last results."""
        self._changed_at = self._used_since = 0.0

    def sites(self, server_count, *round_trips_s):
        """Start dc1 with this many servers, and further sites on a line at these round trips."""
        cluster, distances_s = self._cluster, dict(enumerate((0, *round_trips_s), 1))
        for first, second in combinations(distances_s, 2):
            apart_s = abs(distances_s[first] - distances_s[second])
            cluster.set_wan_round_trip(apart_s, between=(f"dc{first}", f"dc{second}"))
        remote = sorted(distances_s, key=distances_s.get)[1:]
        self._contacts = {number: Contact() for number in remote}
        servers = " ".join(f"s{number}" for number in range(1, server_count + 1))
        s1, *_, c1 = cluster.start(f"{servers} c1")
        for number in remote:
            self._start_site(number)
        cluster.wait_until(lambda: len(s1.members(wan=True)) == server_count + len(remote))
        cluster.advance(10)
        self._define_names(c1, remote[:LISTED_MAX])
        listed = {number: self._contacts[number] for number in remote[:LISTED_MAX]}
        self._expectations = {
            (agent, name): Expectation(name, listed if name.startswith("db.") else self._contacts)
            for agent in (c1, s1)
            for name in NAMES
        }
        self._changed_at = self._used_since = cluster.now
        self.wait(3)

    def fail(self, what, count=None):
        """Cut dc1's `uplink` or its `link` to the `count` nearest sites, or stop its `servers`."""
        if self._cluster.now - self._used_since < IN_USE_AFTER_S:
            # An idle name has no watch yet, and may wait a second for each site that fails in turn:
            # docs/reference/routing.md#other-datacenters
            self._used_since = self._cluster.now
        if what == "servers":
            for server in self._running_servers():
                self._note_stop(server)
                server.power_off()
        else:
            self._cut[what] = [*self._contacts][:count]
        self._apply_faults()

    def repair(self, what):
        if what == "servers":
            for server in self._cluster.servers():
                self._start(server)
        self._cut.pop(what, None)
        self._apply_faults()

    def restart(self):
        """Restart the servers of dc1 one at a time. That is an outage only if there is just one."""
        for server in self._running_servers():
            self._note_stop(server)
            self._apply_faults()
            server.send_signal(signal.SIGTERM)
            deadline_at = self._cluster.now + STOP_S_MAX
            while not server.is_stopped:
                assert self._cluster.now < deadline_at, f"{server} does not exit"
                self.wait(LOOKUP_EVERY_S)
            self._start(server)
            self._apply_faults()
            self.wait(5)

    def wait(self, duration_s):
        for _ in range(round(duration_s / LOOKUP_EVERY_S)):
            for agent, name in self._expectations:
                self._look_up(agent, name)
            self._lookups.advance(LOOKUP_EVERY_S)

    def idle(self, duration_s):
        """Leave the names unused, while a monitor looks up their second choice directly."""
        self.finish()
        second = [*self._contacts][1]
        for _ in self._cluster.during(duration_s, every_s=10):
            for service in "web", "db":
                self._cluster["c1"].dns(f"{service}.service.dc{second}")
        self._used_since = self._cluster.now

    def finish(self):
        self._lookups.finish()

    def _start_site(self, number):
        name, cluster = f"site{number}", self._cluster
        settings = {
            "server": True,
            "bootstrap_expect": 1,
            "retry_join_wan": [server.ip for server in cluster.servers()],
            "services": [{"name": service, "port": number} for service in ("web", "db")],
        }
        server = Node(name, f"dc{number}", f"10.{number}.0.1", cluster.directory / name, settings)
        cluster.nodes.append(server)
        server.start()

    def _define_names(self, agent, listed):
        datacenters = [f"dc{number}" for number in listed]
        agent.put("routing/web", {"NearestN": 1})
        agent.put("routing/db", {"Failover": [f"db.service.{name}" for name in datacenters]})
        for name, failover in ("web", {"NearestN": 1}), ("db", {"Datacenters": datacenters}):
            agent.post("query", {"Name": name, "Service": {"Service": name, "Failover": failover}})
        self._cluster.advance(1)

    def _running_servers(self):
        return [server for server in self._cluster.servers() if server not in self._stopped]

    def _note_stop(self, server):
        self._stopped.add(server)
        for name in NAMES:
            self._expectations.pop((server, name), None)

    def _start(self, server):
        if server in self._stopped:
            self._stopped.remove(server)
            server.start(wait=False)

    def _apply_faults(self):
        cluster, has_servers = self._cluster, bool(self._running_servers())
        self._changed_at = cluster.now
        cluster.heal()
        for number, contact in self._contacts.items():
            is_cut = any(number in sites for sites in self._cut.values())
            if is_cut:
                cluster.isolate(cluster[f"site{number}"], among=cluster.agents())
            contact.update(
                is_reachable=has_servers and not is_cut,
                now=cluster.now,
                has_local_servers=has_servers,
            )

    def _look_up(self, agent, name):
        allowed = self._expectations[agent, name].datacenters(self._cluster.now)
        self._lookups.send(agent, name, partial(self._check, agent, name, allowed))

    def _check(self, agent, name, allowed_when_sent, answer, took_s):
        if (expected := self._expectations.get((agent, name))) is None:
            return
        sent_at = self._cluster.now - took_s
        allowed = allowed_when_sent | expected.datacenters(self._cluster.now)
        if len(answer) == 1 and answer <= allowed:
            expected.note_answer(answer)
        else:
            text = f"{agent} gives {answer} at {sent_at:.1f}, not one of {allowed}"
            self.violations.setdefault(name, text)
        limit_s = expected.duration_s_max(
            used_for_s=sent_at - self._used_since, settled_for_s=sent_at - self._changed_at
        )
        if took_s > limit_s:
            text = f"{agent} needs {took_s:.2f} s at {sent_at:.1f}, more than {limit_s} s"
            self.violations.setdefault(f"{name}-duration", text)
