"""Watchers that accept only higher indexes, as the Consul registry of Apache Dubbo does."""

from itertools import cycle

from tests.simulation.kernel.scheduler import scheduler

PATH = "catalog/service/web"
POLL_S = 0.02


def ports(entries):
    return sorted(entry["ServicePort"] for entry in entries)


class Watcher:
    """Sends each query to the next of `agents`, in the background."""

    def __init__(self, agents, report):
        self.agents, self._turns, self._report = agents, cycle(agents), report
        self.index = self.request_count = 0
        self.ports = None
        self._request = None
        self._poll()

    def restart(self, index):
        if self._request:
            self._request.cancel()
        self.index, self._request = index, None

    def _poll(self):
        scheduler.after(POLL_S, self._poll)
        if self._request and self._request.is_done():
            response, self._request = self._request.wait(0), None
            if response.index >= 2**31:
                self._report("index-range", f"a watcher got the index {response.index}")
            if response.status == 200 and response.index > self.index:
                self.index, self.ports = response.index, ports(response.json)
        if not self._request and (node := next(self._turns)).is_running:
            self.request_count += 1
            self._request = node.begin("GET", f"{PATH}?index={self.index}&wait=10m")
