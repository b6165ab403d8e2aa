"""Programs that write in a loop."""

from functools import partial
from itertools import count

from svcmesh.catalog import catalog
from tests.simulation.kernel.scheduler import scheduler

PADDING = {"padding": "x" * 400}


class Loop:
    """An application that sends `request(n)`, a path and a body, again after each response."""

    def __init__(self, node, request, pause_s):
        self.is_running, self.last = True, 0
        self._node, self._request, self._pause_s, self._numbers = node, request, pause_s, count(1)
        self._step(None)

    def _step(self, pending):
        if not self.is_running:
            return
        if pending is None or pending.is_done():
            if pending is not None:
                pending.cancel()
            self.last = next(self._numbers)
            pending = self._node.begin("PUT", *self._request(self.last))
        scheduler.after(self._pause_s, self._step, pending)


def own(port, name="app", **fields):
    return "agent/service/register", {"Name": name, "Port": port, **fields}


def external(port, name="app", **fields):
    service = {"Service": name, "Port": port, **fields}
    return "catalog/register", {"Node": name, "Address": "10.9.0.1", "Service": service}


def sync_job(number):
    """Rewrite 32 of 320 external instances. Together they need several pages."""
    ids = (str((32 * number + offset) % 320) for offset in range(32))
    services = ({"ID": id_, "Service": "app", "Port": number, "Meta": PADDING} for id_ in ids)
    return "txn", [{"Service": {"Verb": "set", "Node": "app", "Service": one}} for one in services]


def start(cluster, monkeypatch, way):
    if way == "tree":
        config = partial(catalog.ReplicaConfig, broadcast_peers_max=1)
        monkeypatch.setattr(catalog, "ReplicaConfig", config)
    nodes = cluster.add("s1 c1 c2 c3")
    if way == "hubs":
        cluster.set_firewall("hub")
    cluster.launch(nodes)
    cluster.advance(5)
    return nodes
