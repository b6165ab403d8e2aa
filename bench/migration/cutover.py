"""Measure how long writes are paused during a store cutover from Consul and its rollback.

    CONSUL_BINARY=consul python -m bench.migration.cutover --keys 100000 --writes 100

Uses one svcmesh server. The ports are fixed, so run it in its own network namespace (`ip netns
exec`).
"""

import argparse
import base64
import json
import random
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.interop.consul_host import Host
from tests.interop.processes import Child, Svcmesh, fetch, killed_on_exit, wait_until

CONSUL_ADDRESSES, SVCMESH_ADDRESS = [f"127.0.85.{number}" for number in (1, 2, 3)], "127.0.85.9"
BATCH = 64
SIZES = (0, 5, 20, 60, 200, 200, 1000, 1000, 4000)
"""Value sizes in bytes, chosen at random."""
WRITERS = 4


def put(address: str, path: str, body: bytes) -> bytes:
    url = f"http://{address}:8500{path}"
    return fetch(urllib.request.Request(url, body, method="PUT"))


def fill(count: int) -> None:
    """Write `count` keys to Consul."""
    rng = random.Random(1)
    for start in range(0, count, BATCH):
        operations = []
        for number in range(start, min(start + BATCH, count)):
            value = base64.b64encode(rng.randbytes(rng.choice(SIZES))).decode()
            key = f"config/app-{number % 500}/setting-{number}"
            operations.append({"KV": {"Verb": "set", "Key": key, "Value": value}})
        put(CONSUL_ADDRESSES[0], "/v1/txn", json.dumps(operations).encode())


class Programs:
    """Threads that write `writes` keys per second and record the maximum latency in `waited_s`."""

    def __init__(self, writes: int) -> None:
        self.waited_s, self.count = 0.0, 0
        self._pause_s, self._is_over = WRITERS / writes, threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(n,)) for n in range(WRITERS)]

    def __enter__(self) -> Programs:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _write(self, writer: int) -> None:
        number, due_at = 0, time.monotonic()
        while not self._is_over.is_set():
            began_at = time.monotonic()
            put(SVCMESH_ADDRESS, f"/v1/kv/config/app-{number % 500}/live-{writer}", b"%d" % number)
            self.waited_s = max(self.waited_s, time.monotonic() - began_at)
            self.count, number = self.count + 1, number + 1
            due_at = max(due_at + self._pause_s, began_at)
            time.sleep(max(0.0, due_at - time.monotonic()))


def move(*flags: str) -> None:
    """Retry `svcmesh migrate store` until it succeeds, and print its output."""
    command = [
        sys.executable,
        "-m",
        "svcmesh_cli",
        "migrate",
        "store",
        f"-http-addr={SVCMESH_ADDRESS}:8500",
        *flags,
    ]
    done: list[subprocess.CompletedProcess[str]] = []

    def has_moved() -> bool:
        done[:] = [subprocess.run(command, capture_output=True, text=True)]
        return done[0].returncode == 0

    wait_until(has_moved, what=lambda: done[0].stderr, every_s=1.0)
    print(done[0].stdout, end="", flush=True)


def measure(keys: int, writes: int, servers: int, folder: Path) -> None:
    """Run a cutover and a rollback under write load, and print the longest write of each."""
    hosts = []
    for number, address in enumerate(CONSUL_ADDRESSES[:servers]):
        (folder / f"s{number}").mkdir()
        settings = {"server": True, "bootstrap_expect": servers}
        hosts.append(
            Host(
                folder / f"s{number}", f"s{number}", address, joins=CONSUL_ADDRESSES[0], **settings
            )
        )
        subprocess.run(["/bin/sh", "-c", hosts[-1].start], check=True)
    server_list = json.dumps([f"{address}:8500" for address in CONSUL_ADDRESSES[:servers]])
    more = ("-server", "-bootstrap-expect=1", f"-hcl=consul {{ servers = {server_list} }}")
    agent = Svcmesh("ours", SVCMESH_ADDRESS, folder, f"-retry-join={CONSUL_ADDRESSES[0]}", *more)
    command = [sys.executable, "-m", "svcmesh_cli", "agent", "-config-file"]
    successors = [
        Child([*command, str(one.svcmesh)], one.svcmesh.with_suffix(".log")) for one in hosts
    ]
    with killed_on_exit(agent, *successors), ThreadPoolExecutor() as others:
        try:
            wait_until(
                lambda: put(SVCMESH_ADDRESS, "/v1/kv/first", b"1") == b"true",
                what="the first write",
            )
            fill(keys)
            for one in successors:
                wait_until(lambda one=one: " ready: " in one.output(), what=one.output)
            with Programs(writes) as programs:
                for flags, way in (((), "-yes"), (("-back",), "-back")):
                    changing = [others.submit(host.migrate, *flags) for host in hosts]
                    time.sleep(5)
                    programs.waited_s, programs.count, began_at = 0.0, 0, time.monotonic()
                    move(way)
                    for one in changing:
                        assert one.result().returncode == 0, one.result().stderr
                    time.sleep(5)
                    rate = programs.count / (time.monotonic() - began_at)
                    print(f"{way}: the longest write took {programs.waited_s:.1f} s", end="")
                    print(f", {rate:.0f} per second")
        finally:
            for host in hosts:
                host.end()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--writes", type=int, default=100, help="writes per second")
    parser.add_argument("--servers", type=int, default=1, choices=(1, 3), help="Consul servers")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        measure(options.keys, options.writes, options.servers, Path(name))


if __name__ == "__main__":
    main()
