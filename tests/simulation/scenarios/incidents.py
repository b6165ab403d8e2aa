"""Stages random incidents, and measures with DNS alone how long each instance was down.

The service `web` has up to three instances: on the host `c1`, on `c2` with a sidecar, and on an
external node. The agents `s1` and `c3` observe them.
"""

import random
from collections import Counter, defaultdict
from contextlib import contextmanager
from itertools import count

from svcmesh.catalog.history.change_entries import START_S

WEB, SIDECAR = SERVICES = "web", "web-sidecar-proxy"
LONG_S = int(START_S) + 10
"""A start that lasts this long counts as downtime."""


class Slot:
    """Holds one instance of a service at a time. DNS tells the slots apart by their ports."""

    def __init__(self, service, port):
        self.service, self.port = service, port
        self.origin = None
        """Identifies the instance together with the failed ones that it succeeds."""
        self.counts = True
        """Whether it is down if DNS omits it. A healthy instance's restart is not downtime."""


class Host:
    """An agent's instance of `web`, which has two TTL checks."""

    def __init__(self, node, port, *, has_sidecar=False):
        self.node, self.id, self.maintenance = node, "", set()
        self.slots = [Slot(WEB, port), *[Slot(SIDECAR, port + 100)] * has_sidecar]

    def register(self, status):
        checks = [{"Name": name, "TTL": "9000h", "Status": status} for name in "ab"]
        fields = {"ID": self.id, "Check": None, "Checks": checks}
        for sidecar in self.slots[1:]:
            alias = {"Name": "alias", "AliasService": self.id}
            fields["Connect"] = {"SidecarService": {"Port": sidecar.port, "Checks": [alias]}}
        self.node.register(WEB, self.slots[0].port, **fields)

    def deregister(self):
        self.node.put(f"agent/service/deregister/{self.id}")
        self.maintenance.discard(f"agent/service/maintenance/{self.id}")

    def report(self, verb, numbers):
        for number in numbers:
            self.node.put(f"agent/check/{verb}/service:{self.id}:{number}?note={verb}{number}")


class ExternalHost(Host):
    """An instance on a node without an agent. `node` writes its records."""

    def register(self, status):
        self._write(
            status, "12", Service={"ID": self.id, "Service": WEB, "Port": self.slots[0].port}
        )

    def deregister(self):
        self.node.put("catalog/deregister", {"Node": "ext", "ServiceID": self.id})

    def report(self, verb, numbers):
        self._write("passing" if verb == "pass" else "critical", numbers)

    def _write(self, status, numbers, **fields):
        common = {"ServiceID": self.id, "Status": status, "Output": status}
        checks = [{"CheckID": f"{self.id}:{one}", "Name": one, **common} for one in numbers]
        body = {"Node": "ext", "Address": "192.0.2.1", "Checks": checks}
        self.node.put("catalog/register", body | fields)


class Witness:
    """What one agent's DNS has said. While that agent is down, its last answers stand."""

    def __init__(self, node):
        self.node, self.edges = node, 0
        self.ports, self.out = {}, set()
        self.instance_s = defaultdict(Counter)
        """For each service, how long each `Slot.origin` was down."""
        self.service_s = Counter()
        """For each service, how long any of its instances was down."""

    def ask(self, hosts):
        for service in SERVICES if self.node.is_running else ():
            self.ports[service] = self.node.dns(f"{service}.service").values
        out = {
            slot
            for host in hosts
            for slot in host.slots
            if slot.counts and not host.maintenance and slot.port not in self.ports[slot.service]
        }
        self.edges += len(out ^ self.out)
        self.out = out

    def add(self, seconds):
        for slot in self.out:
            self.instance_s[slot.service][slot.origin] += seconds
        for service in {slot.service for slot in self.out}:
            self.service_s[service] += seconds


class Incidents:
    def __init__(self, cluster, seed):
        self.cluster, self.choices, self._numbers = cluster, random.Random(seed), count()
        # Downtime begins when a host is declared failed, not when it is suspected.
        dns_config = {"omit_suspected_nodes": False}
        self.s1, c1, c2, c3 = cluster.start("s1 c1 c2 c3", dns_config=dns_config)
        hosts = Host(c1, 81), Host(c2, 82, has_sidecar=True), ExternalHost(c3, 83)
        self.hosts = self.choices.choice([hosts, hosts, hosts[:2], hosts[:1], hosts[1:2]])
        self.witnesses = Witness(self.s1), Witness(c3)
        self.had_maintenance = False
        for host in self.hosts:
            self._deploy(host, "passing", successors=())
        cluster.advance(15)
        self._sampled_at = cluster.now
        self.sample()

    def run_one(self):
        """Stage a random event and wait for its effects. Return its name."""
        name = self.choices.choice(EVENTS)
        agents = [host for host in self.hosts if not isinstance(host, ExternalHost)]
        host = self.choices.choice(self.hosts if name in FOR_ANY_HOST else agents)
        getattr(self, name)(host)
        self.wait(14)
        return f"{name} {host.id}"

    def sample(self):
        for witness in self.witnesses:
            witness.ask(self.hosts)
            witness.add(self.cluster.now - self._sampled_at)
        self._sampled_at = self.cluster.now

    def wait(self, seconds):
        for _ in range(seconds):
            self.cluster.advance(1)
            self.sample()

    def _deploy(self, host, status, *, successors):
        number = next(self._numbers)
        host.id = f"web{host.slots[0].port}-{number}"
        for slot in host.slots:
            slot.origin = slot.origin if slot in successors else number
        host.register(status)
        if status == "passing":
            host.report("pass", "12")

    def _failing(self, host):
        return [slot for slot in host.slots if slot in self.witnesses[1].out]

    @contextmanager
    def _counting_only(self, host, slots):
        for slot in host.slots:
            slot.counts = slot in slots
        yield
        self.sample()
        for slot in host.slots:
            slot.counts = True

    # The events

    def fail(self, host):
        host.report("fail", self.choices.choice(["1", "2", "12"]))

    def fail_all(self, _):
        for host in self.hosts:
            host.report("fail", "1")

    def recover(self, host):
        host.report("pass", self.choices.choice(["1", "2", "12", "12"]))

    def flap(self, host):
        number = self.choices.choice("12")
        for verb in ["fail", "pass"] * 6:
            host.report(verb, number)
            self.wait(3)

    def replace(self, host):
        """A short start counts only if it succeeds a failure that left no healthy instance."""
        ports = self.witnesses[1].ports
        successors = [slot for slot in self._failing(host) if not ports[slot.service]]
        with self._counting_only(host, successors):
            host.deregister()
            self.wait(self.choices.choice([0, 25]))
        start_s = self.choices.choice([0, 10, LONG_S])
        with self._counting_only(host, host.slots if start_s == LONG_S else successors):
            self._deploy(host, "critical" if start_s else "passing", successors=successors)
            self.wait(start_s)
            host.report("pass", "12")

    def crash(self, host):
        self.choices.choice([host.node.power_off, host.node.kill])()
        self.wait(self.choices.choice([2, 40]))
        if self.choices.random() < 0.3:
            host.node.settings["node_name"] = f"{host.node.name}-{next(self._numbers)}"
        host.node.start()

    def restart(self, host):
        with self._counting_only(host, self._failing(host)):
            host.node.stop()
            self.sample()
            self.wait(self.choices.choice([2, 25]))
            host.node.start()
            self.wait(2)
        if host.maintenance:
            # After a restart in maintenance, a critical check is a start, whatever it was before.
            host.report("pass", "12")

    def rename(self, host):
        host.node.settings["node_name"] = f"{host.node.name}-{next(self._numbers)}"
        self.restart(host)

    def partition(self, host):
        """The host is cut off, and meanwhile its instance may change."""
        self.cluster.isolate(host.node)
        self.wait(20)
        self.choices.choice([self.fail, self.recover])(host)
        self.wait(15)
        self.cluster.heal()
        self.wait(30)

    def recheck(self, host):
        """A check is removed, and returns in working order."""
        check = f"service:{host.id}:1"
        host.node.put(f"agent/check/deregister/{check}")
        self.wait(30)
        definition = {"ID": check, "Name": "a", "ServiceID": host.id, "TTL": "9000h"}
        host.node.put("agent/check/register", definition)
        host.report("pass", "1")

    def maintain(self, host):
        paths = ["agent/maintenance", f"agent/service/maintenance/{host.id}"]
        path = self.choices.choice(sorted(host.maintenance) or paths)
        host.maintenance ^= {path}
        self.had_maintenance = True
        host.node.put(f"{path}?enable={'true' if path in host.maintenance else 'false'}")

    def restart_observer(self, _):
        self.choices.choice([self.s1.kill, self.s1.stop])()
        self.wait(2)
        self.s1.start()

    def recover_unseen(self, host):
        self.s1.stop()
        self.wait(2)
        host.report("pass", "12")
        self.wait(10)
        self.s1.start()

    def start_unseen(self, host):
        """A healthy instance is replaced while an observer is down, and starts slowly."""
        if self.witnesses[1].out or self.had_maintenance:
            return
        with self._counting_only(host, ()):
            self.s1.stop()
            host.deregister()
            self._deploy(host, "critical", successors=())
            host.report("fail", "12")
            self.wait(5)
            self.s1.start()
            self.wait(15)
            host.report("pass", "12")


FOR_ANY_HOST = (*["fail", "recover"] * 3, "fail_all", "flap", "replace", "replace")
EVENTS = (
    *FOR_ANY_HOST, "crash", "crash", "restart", "restart", "rename", "partition", "recheck",
    "maintain", "restart_observer", "recover_unseen", "start_unseen",
)  # fmt: skip
