"""The steps of a schedule that checks the catalog's order."""

import itertools
from contextlib import contextmanager

from tests.simulation.kernel.network import UDP, network
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.log import logger
from tests.simulation.ordering.traffic import Traffic, is_confirmed
from tests.simulation.ordering.watchers import PATH, Watcher, ports

IDLE_S = 8


def create_indexes(node, service):
    return {one["Node"]: one["CreateIndex"] for one in node.get(f"catalog/service/{service}")}


class Steps:
    def __init__(self, cluster, hosts, *, has_tree):
        self._cluster, self._has_tree = cluster, has_tree
        self.violations = {}
        cluster.start(hosts)
        cluster.advance(3)
        for node in cluster.nodes:
            node.register("db", 5432)
        self._numbers = {node.name: create_indexes(node, "db")[node.name] for node in cluster.nodes}
        self._services = ["db"]
        self._host_numbers = itertools.count(10)
        groups = [cluster.servers(), cluster.nodes, *([node] for node in cluster.nodes)]
        self._watchers = [Watcher(agents, self.report) for agents in groups]

    def report(self, invariant, text):
        if invariant not in self.violations:
            logger.error("violated %s: %s", invariant, text)
            self.violations[invariant] = f"at {self._cluster.now:.1f} s, {text}"

    # Faults that last until `check`. Every agent can still reach the leader.

    def lose(self, percent):
        self._cluster.lose_datagrams(percent / 100)

    def drop_udp(self, source, target):
        self._cluster.drop(source, target, UDP)

    def clock(self, node, offset_s):
        node.clock_offset_s = offset_s

    # Rules 1 and 2

    def traffic(self, event="none"):
        """Send overlapping requests, with `event` in their middle."""
        cluster, traffic = self._cluster, Traffic(self._cluster, self.report)
        leader = cluster.wait_until(cluster.leader)
        follower = next((node for node in cluster.servers() if node is not leader), None)
        target = follower and follower.get("agent/self")["Config"]["NodeID"]
        traffic.run(30)
        if event == "transfer" and follower:
            traffic.has_leader = False
            leader.begin("POST", f"operator/raft/transfer-leader?id={target}")
        elif event == "pause_follower" and follower:
            traffic.finish()
            follower.pause()
        elif event in ("kill_leader", "pause_leader"):
            traffic.has_leader = False
            # The other servers may lack a write: catalog-guarantees.md#guarantees-with-a-leader
            if self._has_tree or network.udp_loss or network.dropped or not follower:
                traffic.forget_confirmations()
            # The leader confirms its own writes before it has broadcast them.
            traffic.forget_confirmations_of(leader)
            if event == "pause_leader":
                traffic.finish()
            leader.kill() if event == "kill_leader" else leader.pause()
        for _ in range(2):
            traffic.run(20)
            traffic.finish()
        if event != "none":
            self._recover()

    def _recover(self):
        cluster = self._cluster
        for node in cluster.nodes:
            if node.is_stopped:
                node.start()
            elif not node.is_running:
                node.resume()
        cluster.wait_until(lambda: all(map(self._has_recovered, cluster.nodes)), within_s=120)
        cluster.advance(2)

    def _has_recovered(self, node):
        checks = node.http("GET", "health/state/passing").json or ()
        alive = sum(check["CheckID"] == "serfHealth" for check in checks)
        return alive == len(self._cluster.nodes) and node.get("status/leader")

    def session(self, node, other):
        """Create a session on a check that has just recovered, while its datagrams are lost."""
        name = f"candidate-{scheduler.next_number()}"
        node.put("agent/service/register", {"Name": name, "Check": {"TTL": "9000h"}})
        with self._without_datagrams((node, one) for one in self._cluster.nodes if one is not node):
            # Like a probe's result, an update that has not returned is not confirmed yet.
            update = node.begin("PUT", f"agent/check/pass/service:{name}")
            self._cluster.advance(0.001)
            session = node.put("session/create", {"Checks": [f"service:{name}"]})["ID"]
            other.begin("PUT", "agent/service/register", {"Name": f"after-{name}"})
            self._cluster.advance(1)
        update.wait()
        if not node.get(f"session/info/{session}"):
            self.report("session-survives", f"the session on {name} of {node} was invalidated")
        node.put(f"session/destroy/{session}")

    @contextmanager
    def _without_datagrams(self, links):
        before = {link: set(traffic) for link, traffic in network.dropped.items()}
        for source, target in links:
            self.drop_udp(source, target)
        yield
        network.dropped = before

    def scale(self, reader, way):
        """Let a new host join and then leave, each time while `reader` loses its datagrams.

        `way` is how the reader catches up: by a `read`, a `lock`, or the `claim` of a new instance.
        """
        cluster, name = self._cluster, f"worker-{scheduler.next_number()}"
        leader = cluster.wait_until(cluster.leader)
        if reader is leader:
            reader = cluster.nodes[-1]
        (host,) = cluster.add(f"c{next(self._host_numbers)}", retry_join=[leader.ip])
        links = [(other, reader) for other in cluster.nodes if other is not reader]
        with self._without_datagrams(links):
            host.start()
            cluster.wait_until(lambda: is_confirmed(host.http("GET", "catalog/nodes?consistent")))
            self._confirmed(host, "PUT", "agent/service/register", {"Name": name})
            self._expect_hosts(reader, way, name, [host.name])
        cluster.advance(2)
        with self._without_datagrams(links):
            cluster.drop(host, reader)
            self._confirmed(host, "PUT", f"agent/service/deregister/{name}")
            cluster.retire(host)
            self._expect_hosts(reader, way, name, [])
        self._recover()

    def _expect_hosts(self, reader, way, service, hosts):
        """Let `reader` catch up, and check which other hosts it then lists for `service`."""
        if way == "read":
            self._confirmed(reader, "GET", "catalog/nodes?consistent")
        elif way == "lock":
            session = reader.put("session/create", {"Checks": [], "NodeChecks": []})["ID"]
            self._confirmed(reader, "PUT", f"kv/{session}?acquire={session}")
        else:
            instance = {"Name": service, "ID": f"{service}-{scheduler.next_number()}"}
            self._confirmed(reader, "PUT", "agent/service/register", instance)
        found = [node for node in create_indexes(reader, service) if node != reader.name]
        if found != hosts:
            self.report("current-members", f"{reader} has {service} on {found} after a {way}")

    def _confirmed(self, node, method, path, body=None):
        if not is_confirmed(response := node.http(method, path, body)):
            self.report("leader-confirms", f"{method} {path} on {node}: {response}")

    # Rules 3 and 4

    def race(self, spread_ms):
        """Register one service on all agents at once, and let each look for the oldest instance."""
        name, nodes = f"broker-{scheduler.next_number()}", self._cluster.nodes
        self._services.append(name)
        requests, founders = {}, set()
        for node in scheduler.rng.sample(nodes, len(nodes)):
            requests[node] = node.begin("PUT", "agent/service/register", {"Name": name})
            self._cluster.advance(scheduler.rng.uniform(0, spread_ms / 1000))
        returned = []
        while requests:
            scheduler.run(5, until=lambda: any(one.is_done() for one in requests.values()))
            for node in [node for node, request in requests.items() if request.is_done()]:
                if not is_confirmed(response := requests.pop(node).wait()):
                    self.report("leader-confirms", f"registering {name} on {node}: {response}")
                returned.append(node)
            for node in returned:
                numbers = create_indexes(node, name)
                if numbers[node.name] == min(numbers.values()):
                    founders.add(node)
        if len(founders) > 1:
            self.report("one-oldest", f"{founders} find their instance of {name} the oldest")

    def register_again(self, node):
        node.register("db", scheduler.rng.randint(1, 9999))

    def restart(self, node, how):
        node.kill() if how == "kill" else node.stop()
        self._recover()

    def replace(self, node):
        """Give a client an empty disk, and register an instance before it reaches the others."""
        node.stop()
        node.wipe()
        self._cluster.heal()
        self._cluster.isolate(node)
        node.start()
        node.register("db", 5432)
        self._cluster.heal()
        self._recover()
        del self._numbers[node.name]
        number = create_indexes(node, "db")[node.name]
        if number <= max(self._numbers.values()):
            self.report("newcomer-is-youngest", f"{node} has {number}, and others {self._numbers}")
        self._numbers[node.name] = number

    # Rules 5 and 6

    def deploy(self, node):
        node.register("web", scheduler.rng.randint(1, 60_000))

    def move_watchers(self, index):
        """Let the watchers come from an agent that has reached `index`."""
        for watcher in self._watchers:
            watcher.restart(max(watcher.index, index))

    def send_index(self, node, index):
        """Send a query with an index that no agent has returned."""
        node.http("GET", f"{PATH}?index={index}&wait=1ms")
        if (plain := node.http("GET", PATH).index) >= 2**29:
            self.report("index-range", f"{node} returns {plain} after a query with {index}")

    def check(self):
        """End the faults, and check the invariants that need converged agents."""
        cluster = self._cluster
        cluster.heal()
        self._recover()
        cluster.advance(6)
        for name in self._services:
            found = [create_indexes(node, name) for node in cluster.nodes]
            if found != found[:1] * len(found):
                self.report("same-create-index", f"the agents have {found} for {name}")
        if (numbers := create_indexes(cluster.nodes[0], "db")) != self._numbers:
            self.report("stable-create-index", f"{self._numbers} became {numbers}")
        counts = [watcher.request_count for watcher in self._watchers]
        present = ports(cluster.nodes[0].get(PATH))
        for watcher in self._watchers:
            if watcher.ports != present:
                text = f"the watcher on {watcher.agents} has {watcher.ports}, not {present}"
                self.report("watcher-is-current", text)
        cluster.advance(IDLE_S)
        for watcher, before in zip(self._watchers, counts, strict=True):
            if (count := watcher.request_count - before) > 2 * IDLE_S:
                text = f"the watcher on {watcher.agents} sent {count} requests in {IDLE_S} s"
                self.report("watcher-is-paced", text)
