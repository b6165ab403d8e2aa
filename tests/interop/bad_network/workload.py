"""KV clients that use both datacenters through every agent, and record what they observe."""

import base64
import itertools
import json
import threading
import time
from collections.abc import Callable, Iterable
from math import inf
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from tests.interop.bad_network.cluster import DATACENTERS, Agent, Cluster
from tests.interop.bad_network.history import Operation, Outcome, Read, Write
from tests.interop.processes import wait_until

PREFIX = "history/"
SHARED_KEY_S = 2.0
"""How long the clients share a key. Changing keys keeps each key's history short."""
PAUSE_S_MAX = 0.25
UNKNOWN_OUTCOME = "may have happened"
"""An error without this text promises that nothing was written."""
KINDS = ("write", "default read", "consistent read")


class Route(NamedTuple):
    """The agent that receives a request, and the datacenter that the request is for."""

    agent: Agent
    datacenter: str

    @property
    def is_local(self) -> bool:
        return self.agent.datacenter == self.datacenter

    def __str__(self) -> str:
        return f"{self.agent.name} to {self.datacenter}"


class Workload:
    """Client threads that run while this context manager is entered."""

    def __init__(self, cluster: Cluster, rng: Random, *, log: Path) -> None:
        """Create the clients. The history is written to `log` when they have stopped."""
        self._log = log
        self._operations: dict[int, Operation] = {}
        self.routes = [Route(agent, dc) for agent in cluster.agents for dc in DATACENTERS]
        self._cluster, self._numbers = cluster, itertools.count()
        self._last_success_at: dict[tuple[Route, str], float] = {}
        """The start of the latest successful operation, by route and kind."""
        self._last_error: dict[Route, str] = {}
        self._is_over = threading.Event()
        self._exceptions: list[Exception] = []
        clients = [(self._use_shared_keys, route) for route in self.routes]
        clients += [
            (self._write_and_overwrite, route)
            for route in self.routes
            if not route.agent.is_server and not route.is_local
        ]
        self._threads = [
            threading.Thread(target=self._run, args=(client, route, Random(rng.random())))
            for client, route in clients
        ]

    def __enter__(self) -> Workload:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()
        self._log.write_text("".join(f"{operation}\n" for operation in self.history()))
        if self._exceptions:
            raise self._exceptions[0]

    def history(self) -> list[Operation]:
        """Return the operations so far. A write that is in progress has an unknown outcome."""
        return list(self._operations.copy().values())

    def wait_for_progress(self, routes: Iterable[Route]) -> None:
        """Wait until each kind of operation has started and succeeded on each of `routes`."""
        since, required = time.monotonic(), list(itertools.product(routes, KINDS))
        assert required

        def missing() -> list[str]:
            return [
                f"{kind} from {route} (last error: {self._last_error.get(route)})"
                for route, kind in required
                if self._last_success_at.get((route, kind), 0.0) < since
            ]

        wait_until(lambda: not missing(), what=lambda: "a successful\n" + "\n".join(missing()))

    def new_key(self, datacenter: str) -> str:
        return f"{PREFIX}{datacenter}/single/{next(self._numbers)}"

    def write(self, route: Route, key: str) -> Write:
        """Write a value that no other write has."""
        number, started_at = next(self._numbers), time.monotonic()
        value = f"v{number}"
        self._operations[number] = Write(key, value, started_at, inf, Outcome.UNKNOWN)
        status, text = route.agent.request("PUT", f"/v1/kv/{key}?dc={route.datacenter}", value)
        ended_at = time.monotonic()
        if status == 200:
            assert json.loads(text) is True
            outcome = Outcome.ACKNOWLEDGED
            self._last_success_at[route, "write"] = started_at
        else:
            is_unknown = not status or UNKNOWN_OUTCOME in text
            outcome = Outcome.UNKNOWN if is_unknown else Outcome.REJECTED
            self._last_error[route] = f"{status} {text.strip()}"
        note = f"{route.agent.name}: {status} {text.strip()}"
        write = self._operations[number] = Write(key, value, started_at, ended_at, outcome, note)
        return write

    def read(self, route: Route, key: str, *, consistent: bool = False) -> Read | None:
        """Read `key`. Return None if the request fails."""
        kind = "consistent read" if consistent else "default read"
        path = f"/v1/kv/{key}?dc={route.datacenter}{'&consistent' if consistent else ''}"
        started_at = time.monotonic()
        status, text = route.agent.request("GET", path)
        if status not in (200, 404):
            self._last_error[route] = f"{status} {text.strip()}"
            return None
        self._last_success_at[route, kind] = started_at
        entry = json.loads(text)[0] if status == 200 else None
        return self._record_read(key, entry, started_at, f"{route.agent.name}: {kind}")

    def read_all_keys(self) -> None:
        """Read every key of the history, to reveal lost writes and late duplicates."""
        keys = sorted({operation.key for operation in self.history()})
        started_at, entries = time.monotonic(), {}
        for dc in DATACENTERS:
            found = self._cluster.client(dc).retry("GET", f"/v1/kv/{PREFIX}?recurse&consistent")
            entries |= {entry["Key"]: entry for entry in found}
        for key in keys:
            self._record_read(key, entries.get(key), started_at, "read of all keys")

    def _record_read(self, key: str, entry: Any, started_at: float, note: str) -> Read:
        value = base64.b64decode(entry["Value"]).decode() if entry else None
        index = entry["ModifyIndex"] if entry else 0
        read = Read(key, value, started_at, time.monotonic(), index, note)
        self._operations[next(self._numbers)] = read
        return read

    def _run(self, client: Callable[[Route, Random], None], route: Route, rng: Random) -> None:
        try:
            while not self._is_over.is_set():
                client(route, rng)
        except Exception as error:
            self._exceptions.append(error)

    def _use_shared_keys(self, route: Route, rng: Random) -> None:
        """Perform one operation of each kind, on the key that all clients currently use."""
        for kind in rng.sample(KINDS, len(KINDS)):
            if self._is_over.wait(rng.uniform(0, PAUSE_S_MAX)):
                return
            key = f"{PREFIX}{route.datacenter}/shared/{time.monotonic() // SHARED_KEY_S:.0f}"
            if kind == "write":
                self.write(route, key)
            else:
                self.read(route, key, consistent=kind == "consistent read")

    def _write_and_overwrite(self, route: Route, rng: Random) -> None:
        """Write a new key across the WAN, read it, and overwrite it in its own datacenter.

        Nothing writes the key again, so a duplicate of the first write is still visible at the end.
        """
        key = self.new_key(route.datacenter)
        local = Route(self._cluster.client(route.datacenter), route.datacenter)
        self.write(route, key)
        self.read(local, key)
        self.write(local, key)
        self._is_over.wait(rng.uniform(0, PAUSE_S_MAX))
