"""Clients that write continuously while a test disrupts the servers."""

import threading
import time
import urllib.error

from tests.interop.processes import Svcmesh


class Writers:
    """Threads that each write increasing numbers to one key and record the confirmed values."""

    def __init__(self, agent: Svcmesh) -> None:
        self.confirmed: dict[str, int] = {}
        self.failures: list[str] = []
        self._agent, self._is_over = agent, threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(f"w{n}",)) for n in range(4)]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _write(self, key: str) -> None:
        value = 0
        while not self._is_over.wait(0.01):
            value += 1
            try:
                self._agent.http(f"/v1/kv/{key}", method="PUT", body=value)
            except urllib.error.HTTPError as error:
                self.failures.append(f"{time.monotonic():.2f} {key}={value}: {error.read()!r}")
            else:
                self.confirmed[key] = value
