"""Builds and runs schedules with three datacenters, such as:

datacenters 1 0.04 0.2; fail link dc2; wait 30; fail servers dc3; wait 8; repair dc3; wait 20
"""

from random import Random

from tests.simulation.failover.expectations import RETURN_S, RULES, Contact, allowed
from tests.simulation.model.runner import run_step, split_steps

ROUND_TRIPS_S = ((0.02, 0.08), (0.04, 0.2), (0.12, 0.3))
"""From dc1 to dc2 and to dc3."""
WAITS_S = (1, 5, 8, 20, 20, 40, 100)
"""The longest lets WAN gossip declare a datacenter's servers failed."""
SERVICES = {"d1": (2, ("web", "near")), "e1": (3, ("web", "far"))}
"""The port and the services of each remote client."""
TARGETS = ["web.service.dc2", "web.service.dc3"]


def random_schedule(seed):
    rng = Random(seed)
    round_trips_s = " ".join(map(str, rng.choice(ROUND_TRIPS_S)))
    steps, failed = [f"datacenters {rng.choice((1, 1, 3))} {round_trips_s}"], set()
    for _ in range(6):
        datacenter = rng.choice(("dc1", "dc2", "dc2", "dc2", "dc3", "dc3"))
        if datacenter in failed:
            steps.append(f"repair {datacenter}")
        else:
            what = "servers" if datacenter == "dc1" else rng.choice(("link", "servers", "all"))
            steps.append(f"fail {what} {datacenter}")
        failed ^= {datacenter}
        steps.append(f"wait {rng.choice(WAITS_S)}")
    return "; ".join([*steps, *(f"repair {name}" for name in sorted(failed)), "wait 20"])


def run_schedule(cluster, schedule):
    """Run a schedule up to the first step that violates an invariant. Return the violations."""
    return run_steps(Steps(cluster), cluster, schedule)


def run_steps(steps, cluster, schedule):
    for line in split_steps(schedule):
        run_step(steps, cluster, *line)
        if cluster.log.tracebacks:
            steps.violations["no-traceback"] = cluster.log.tracebacks[0]
        if steps.violations:
            break
    return steps.violations


class Steps:
    def __init__(self, cluster):
        self._cluster, self.violations = cluster, {}
        self._contacts = {"dc2": Contact(), "dc3": Contact()}
        self._faults = {}
        """The current fault of each datacenter: `link`, `servers` or `all`."""
        self._observers = []
        """The agents whose answers are checked. One that restarts forgets its last results."""

    def datacenters(self, server_count, second_s, third_s):
        """Start three datacenters with this many servers, at these round trips from dc1."""
        cluster = self._cluster
        cluster.set_wan_round_trip(third_s)
        cluster.set_wan_round_trip(second_s, between=("dc1", "dc2"))
        servers = [f"{role}{number}" for role in "stu" for number in range(1, server_count + 1)]
        nodes = cluster.add(" ".join([*servers, "c1", *SERVICES]))
        for host, (port, names) in SERVICES.items():
            cluster[host].settings["services"] = [{"name": name, "port": port} for name in names]
        cluster.launch(nodes)
        c1 = cluster["c1"]
        c1.put("routing/list", {"Failover": TARGETS})
        c1.put("routing/split", {"Targets": [{"Name": name} for name in TARGETS]})
        for name in "web", "near", "far":
            c1.put(f"routing/{name}", {"NearestN": 1})
            service = {"Service": name, "Failover": {"NearestN": 1}}
            c1.post("query", {"Name": name, "Service": service})
        self._observers = [c1, cluster["s1"]]
        self._use_names(10)

    def fail(self, what, datacenter):
        """Cut a datacenter's `link` to dc1, or power off its `servers` or `all` of its hosts."""
        self._faults[datacenter] = what
        if what == "link":
            self._cut_links()
        for host in self._hosts(what, datacenter):
            host.power_off()
        self._observers = [agent for agent in self._observers if agent.is_running]
        self._update_contacts()

    def repair(self, datacenter):
        cluster, hosts = self._cluster, self._hosts(self._faults.pop(datacenter, ""), datacenter)
        cluster.heal()
        self._cut_links()
        for host in hosts:
            host.start(wait=False)
        self._update_contacts()
        if hosts:
            # Until its agents have rejoined, a datacenter may rightly report no instances.
            self._use_names(2 * RETURN_S)

    def wait(self, duration_s):
        for _ in self._cluster.during(duration_s):
            for agent in self._observers:
                for name in RULES:
                    self._check(agent, name)

    def _check(self, agent, name):
        before = self._allowed(name)
        code, ports = agent.dns(name)
        answer, expected = set(ports) or {code}, before + self._allowed(name)
        if answer not in expected:
            text = f"{agent} gives {answer} at {self._cluster.now:.1f}, not one of {expected}"
            self.violations.setdefault(name, text)

    def _allowed(self, name):
        return allowed(name, *self._contacts.values(), self._cluster.now)

    def _use_names(self, duration_s):
        for _ in self._cluster.during(duration_s, every_s=2):
            for agent in self._observers:
                for name in RULES:
                    agent.dns(name)

    def _hosts(self, what, datacenter):
        """Return the hosts that a fault powers off."""
        if what == "all":
            return self._cluster.agents(datacenter)
        return self._cluster.servers(datacenter) if what == "servers" else []

    def _cut_links(self):
        for datacenter, what in self._faults.items():
            if what == "link":
                self._cluster.isolate(
                    *self._cluster.agents(datacenter), among=self._cluster.agents()
                )

    def _update_contacts(self):
        now, has_servers = self._cluster.now, "dc1" not in self._faults
        for datacenter, contact in self._contacts.items():
            is_reachable = has_servers and datacenter not in self._faults
            contact.update(is_reachable=is_reachable, now=now, has_local_servers=has_servers)
