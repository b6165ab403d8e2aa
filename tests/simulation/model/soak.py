"""A schedule of several days, which shows what expires late and what grows without bound."""

import asyncio
import gc
import logging
import math
import sys
from collections import Counter, deque
from types import CodeType, ModuleType

from tests.simulation.kernel.processes import Process, Thread
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.kernel.sockets import Socket
from tests.simulation.model.steps import Steps

SHARED_TYPES = (type, ModuleType, CodeType, logging.Logger, Process, Thread, Socket)
"""Objects of these types do not belong to one agent."""

SMALL_LIMITS = {
    "dnsserver.responder.responder": {"CACHE_BYTES_MAX": 16 * 1024},
    "svcmesh.api.common.foreign_indexes": {"ENTRIES_MAX": 50},
    "svcmesh.catalog.view.create_order": {"SERVICES_MAX": 50},
    "svcmesh.catalog.history.departures": {"NAMES_MAX": 50},
    "svcmesh.net.http.cache": {"CACHE_BYTES_MAX": 64 * 1024},
    "svcmesh.store.log.snapshots": {
        "SNAPSHOT_ENTRIES": 50,
        "SNAPSHOT_LOG_BYTES": 0,
        "TRAILING_ENTRIES": 10,
    },
    "svcmesh.store.state.key_audit": {"KEYS_MAX": 50, "REVISIONS_MAX": 50},
    "svcmesh.store.state.keys": {"TOMBSTONES_MAX": 50, "HISTORY_CHANGES_MAX": 50},
}
"""The caches and histories that need months or years to fill. Until then, they hide a leak."""


def exact_schedule(hours):
    """Return a schedule without clock jumps, at whose end a dead host returns with old records."""
    periods = "churn c1 10; idle 4; check running; measure s1; measure c1; " * math.ceil(hours / 4)
    return (
        "cluster s1 c1 c2 init; write all c1 a 1; write all c1 b 2; write all c2 a 3; check; "
        f"power_off c2; delete all c1 b; {periods}check"
    )


def growth_schedule(days):
    """Return a schedule with clock jumps, in which a host is replaced every day."""
    day = "churn c1 40; power_off c2; wipe c2; rename c2; start c2; skip 24; "
    periods = (day * 5 + "measure s1; measure c1; ") * math.ceil(days / 5)
    return f"lower_limits; cluster s1 c1 c2 stay; {periods}check"


class SoakSteps(Steps):
    def lower_limits(self):
        for module, limits in SMALL_LIMITS.items():
            names = vars(sys.modules[module])
            assert limits.keys() <= names.keys(), f"{module} lacks one of {[*limits]}"
            names.update(limits)

    def idle(self, hours):
        self._cluster.advance(hours * 3600)

    def churn(self, node, count):
        """Create, read and delete records whose names are never used again."""
        for _ in range(count):
            name = f"temporary-{scheduler.next_number()}"
            node.register(name, 80)
            node.put("catalog/register", {"Node": name, "Address": "192.0.2.2"})
            node.put(f"routing/{name}", {"FailOpen": True})
            session = node.put("session/create", {"TTL": "10s", "Behavior": "delete"})["ID"]
            node.put(f"kv/{name}?acquire={session}")
            for reader in self._cluster.nodes:
                if reader.is_running:
                    reader.dns(f"{name}.service")
                    reader.get(f"health/service/{name}")
            node.delete(f"routing/{name}")
            node.put("catalog/deregister", {"Node": name})
            node.put(f"agent/service/deregister/{name}")

    def measure(self, node):
        sizes = _bytes_by_owner(node.process.main_thread.loop)
        file_bytes = sum(path.stat().st_size for path in node.data_dir.rglob("*"))
        largest = ", ".join(f"{owner} {size >> 10}" for owner, size in sizes.most_common(8))
        print(
            f"{scheduler.now / 3600:4.0f} h {node}: {file_bytes >> 10} KiB of files,",
            f"{sizes.total() >> 10} KiB of objects ({largest})",
            flush=True,
        )


def _bytes_by_owner(loop):
    """Return the size of the objects that an event loop can reach, by the class that holds them."""
    seen = {id(vars(module)) for module in list(sys.modules.values())}
    queue = deque((root, "asyncio") for root in (loop, *asyncio.all_tasks(loop)))
    sizes = Counter()
    while queue:
        value, owner = queue.popleft()
        cls = type(value)
        if id(value) in seen or issubclass(cls, SHARED_TYPES):
            continue
        seen.add(id(value))
        if cls.__dictoffset__ and cls.__module__.startswith(("svcmesh", "gossip", "dnsserver")):
            owner = cls.__name__
        sizes[owner] += sys.getsizeof(value)
        queue.extend((referent, owner) for referent in gc.get_referents(value))
    return sizes
