"""Overlapping catalog writes, `?consistent` reads and locks, within milliseconds of each other."""

from dataclasses import dataclass

from tests.simulation.kernel.scheduler import scheduler

UNKNOWN, REGISTERED, PASSING, IN_MAINTENANCE, DEREGISTERED = range(5)
"""The stages that every instance goes through, in this order."""
DELAY_S_MAX = 1.3
"""About a second for the exchange, and the time for the disk."""


def is_confirmed(response):
    is_stale = response.headers.get("x-consul-effective-consistency") == "stale"
    return (
        response.status == 200 and not is_stale and "x-svcmesh-unconfirmed" not in response.headers
    )


@dataclass(eq=False)
class Instance:
    node: object
    id: str
    begun: int = UNKNOWN
    """The stage of the latest write that was sent."""
    is_busy: bool = False
    may_be_missed: bool = False

    def next_write(self):
        self.begun += 1
        definition = {"Name": "job", "ID": self.id, "Check": {"TTL": "9000h"}}
        return {
            REGISTERED: ("agent/service/register", definition),
            PASSING: (f"agent/check/pass/service:{self.id}", None),
            IN_MAINTENANCE: (f"agent/service/maintenance/{self.id}?enable=true", None),
            DEREGISTERED: (f"agent/service/deregister/{self.id}", None),
        }[self.begun]

    def stage_in(self, entries):
        for entry in entries:
            if entry["Service"]["ID"] == self.id:
                statuses = {check["CheckID"]: check["Status"] for check in entry["Checks"]}
                if f"_service_maintenance:{self.id}" in statuses:
                    return IN_MAINTENANCE
                return PASSING if statuses.get(f"service:{self.id}") == "passing" else REGISTERED
        return DEREGISTERED if self.begun == DEREGISTERED else UNKNOWN


class Traffic:
    """`report(invariant, text)` receives the violations."""

    def __init__(self, cluster, report):
        self._cluster, self._report = cluster, report
        self.has_leader = True
        """False if a server has a fault, which excuses a missing confirmation."""
        self._instances, self._pending = [], []
        self._confirmed = {}
        """The stage of each instance's latest confirmed write."""
        self._sessions = {
            node: node.put("session/create", {"Checks": [], "NodeChecks": []})["ID"]
            for node in cluster.nodes
        }

    def forget_confirmations(self):
        """Stop expecting the writes that were sent so far."""
        self._confirmed = {}
        self._instances = []

    def forget_confirmations_of(self, node):
        """Stop expecting the writes to the instances that `node` has so far."""
        for instance in self._instances:
            instance.may_be_missed |= instance.node is node

    def run(self, count):
        """Send `count` requests, without waiting for the last responses."""
        rng = scheduler.rng
        for _ in range(count):
            node = rng.choice([node for node in self._cluster.nodes if node.is_running])
            rng.choice((self._write, self._write, self._read, self._lock))(node)
            self._poll(rng.choice((0.0002, 0.001, 0.004, 0.03)))

    def finish(self):
        while self._pending:
            self._poll(1)

    def _poll(self, duration_s):
        end_at = scheduler.now + duration_s

        def due():
            return [one for one in self._pending if one[0].is_done() or scheduler.now > one[1]]

        while scheduler.run(max(0, end_at - scheduler.now), until=due):
            for entry in due():
                self._pending.remove(entry)
                entry[2](entry[0].wait(0))

    def _send(self, node, method, path, body, on_response):
        sent_at = scheduler.now

        def finish(response):
            what, took_s = f"{method} {path} on {node}", scheduler.now - sent_at
            if self.has_leader and not is_confirmed(response):
                self._report("leader-confirms", f"{what}: {response} {response.headers}")
            is_catalog = not path.startswith("kv/")
            if is_catalog and response.status == 200 and took_s > DELAY_S_MAX:
                self._report("bounded-delay", f"{what} took {took_s:.2f} s")
            on_response(response)

        self._pending.append((node.begin(method, path, body), sent_at + 15, finish))

    def _write(self, node):
        idle = [
            one
            for one in self._instances
            if one.node is node and not one.is_busy and one.begun < DEREGISTERED
        ]
        if not idle:
            idle.append(Instance(node, f"job-{scheduler.next_number()}"))
            self._instances += idle
        instance, confirmed = idle[0], self._confirmed
        instance.is_busy = True

        def finish(response):
            instance.is_busy = response.status != 200
            if is_confirmed(response):
                confirmed[instance] = instance.begun

        self._send(node, "PUT", *instance.next_write(), finish)

    def _read(self, node):
        self._expect(node, "consistent-read", "?consistent", self._snapshot())

    def _lock(self, node):
        snapshot = self._snapshot()

        def finish(response):
            if is_confirmed(response) and response.json and node.is_running:
                self._expect(node, "read-under-lock", "", snapshot)

        path = f"kv/lock-{scheduler.next_number()}?acquire={self._sessions[node]}"
        self._send(node, "PUT", path, None, finish)

    def _snapshot(self):
        return self._confirmed, dict(self._confirmed)

    def _expect(self, node, invariant, query, snapshot):
        source, stages = snapshot

        def finish(response):
            if not is_confirmed(response) or source is not self._confirmed:
                return
            for instance, stage in stages.items():
                found = instance.stage_in(response.json)
                if found < stage and not instance.may_be_missed:
                    text = f"{node} has stage {found} of {instance}, but {stage} was confirmed"
                    self._report(invariant, text)

        self._send(node, "GET", f"health/service/job{query}", None, finish)
