"""Clients that keep running during a schedule. Each makes progress when it is polled."""

from base64 import b64decode

from tests.interop.bad_network.history import Outcome, Read, Write, find_violations
from tests.simulation.kernel.scheduler import scheduler

WATCHED_PATHS = (
    "catalog/node/c1?",
    "catalog/nodes?",
    "catalog/service/service-b?",
    "catalog/services?",
    "health/service/check-a?passing",
    "health/service/external-a?",
    "health/service/policy-a?routed",
    "health/service/service-a?passing&dc=dc1",
    "health/state/critical?",
    "kv/keys/?recurse",
    "kv/keys/a?dc=dc1",
    "query?",
    "routing?",
    "session/list?",
)


def outcome_of(response):
    """Return what the response to a write says about its effect."""
    if response.status == 200:
        return Outcome.ACKNOWLEDGED
    # "`No cluster leader` means that nothing was written": consistency.md#kv-store-guarantees
    if 400 <= response.status < 500 or "No cluster leader" in response.text:
        return Outcome.REJECTED
    return Outcome.UNKNOWN


def content(value):
    """Return JSON data without indexes, check output and order, which wake no blocking query.

    A prepared query's token is omitted too: without a server, a client shows only its accessor ID.
    """
    if isinstance(value, dict):
        omitted = ("Output", "Token")
        return {k: content(v) for k, v in value.items() if "Index" not in k and k not in omitted}
    return sorted(map(content, value), key=str) if isinstance(value, list) else value


class Watcher:
    """Repeats a blocking query as consul-template does. If its agent stops, it may use another."""

    def __init__(self, agents, path):
        self.node, self.path = agents[0], path
        self.index, self.result = 0, None
        self._agents = agents
        self._request = self._process = None

    def restart(self):
        """Forget the index, and ignore the response to the query in progress."""
        self.index, self._request = 0, None

    def poll(self):
        if self._request and (self._request.is_done() or not self._process.is_alive):
            response, self._request = self._request.wait(0), None
            # The result may be empty, or need a leader. `discovery.probe` has the reads that must
            # not fail, and `Inspection` checks that this watcher recovers.
            if response.status in (200, 404):
                if response.index != self.index:
                    self.result = response.json
                self.index = response.index if response.index >= self.index else 0
        if self.node.is_stopped:
            self.node = scheduler.rng.choice(self._agents)
        if not self._request and self.node.is_running:
            self._process = self.node.process
            self._request = self.node.begin("GET", f"{self.path}&index={self.index}&wait=10m")


class KvClients:
    """Read and write one key through several agents at once, and record the history."""

    def __init__(self, nodes):
        self._nodes = nodes
        self._key = f"register-{scheduler.next_number()}"
        self._pending, self._history = [], []

    def poll(self):
        self._collect(lambda request: request.is_done())
        for value in (str(scheduler.next_number()), None):
            node = scheduler.rng.choice(self._nodes)
            if node.is_running and len(self._pending) < len(self._nodes):
                if value:
                    request = node.begin("PUT", f"kv/{self._key}?dc=dc1", value.encode())
                else:
                    # Only this mode tolerates suspended servers:
                    # docs/reference/server-requests.md#consistency-modes-and-stale-reads
                    request = node.begin("GET", f"kv/{self._key}?dc=dc1&consistent")
                self._pending.append((request, node, value, scheduler.now))

    def finish(self):
        """Return the ways in which the history is not linearizable."""
        self._collect(lambda request: True)
        return find_violations(self._history)

    def _collect(self, is_over):
        for operation in [one for one in self._pending if is_over(one[0])]:
            self._pending.remove(operation)
            request, node, value, started_at = operation
            response, times = request.wait(0), (started_at, scheduler.now)
            if value:
                note = f"{node}: {response}"
                self._history.append(Write(self._key, value, *times, outcome_of(response), note))
            elif response.status == 404:
                self._history.append(Read(self._key, None, *times, note=node.name))
            elif response.status == 200:
                [entry] = response.json
                found = b64decode(entry["Value"]).decode()
                self._history.append(
                    Read(self._key, found, *times, entry["ModifyIndex"], node.name)
                )
