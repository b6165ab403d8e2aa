"""Measure memory, snapshot stalls and restart time with a million 100-byte keys.

    python -m bench.store.kv_million --bin .venv/bin/svcmesh [--servers 3] [--keys 1000000]

Loads the keys with transactions, then compares the `runtime.loop_stall` metric while idle, during a
snapshot, and during a snapshot with concurrent writes. Finally the server is killed with SIGKILL
and restarted, and the time until it serves a key is measured. Peak resident memory is reported for
each phase. A busy machine also causes stalls while idle, so compare the other phases with that one.
"""

import argparse
import asyncio
import base64
import json
import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp

VALUE = b"v" * 100
PER_TRANSACTION = 64
WRITERS = 8
INTERVAL_S = 10.0
"""The length of the agent's metrics interval."""
QUIET_S = 22.0
"""Duration of the idle phase. It covers two metrics intervals."""


def address(number: int) -> str:
    return f"127.0.0.{number + 2}"


def url(path: str, number: int = 0) -> str:
    return f"http://{address(number)}:8500{path}"


def start(number: int, options: argparse.Namespace, folder: Path) -> subprocess.Popen[bytes]:
    command = [
        *shlex.split(options.bin), "agent", "-server", f"-bootstrap-expect={options.servers}",
        "-node", f"n{number}", "-bind", address(number), "-client", address(number),
        "-data-dir", str(folder / f"n{number}"), "-retry-join", address(0), "-retry-interval", "1s",
    ]  # fmt: skip
    with (folder / f"n{number}.log").open("ab") as log:
        environment = os.environ | {"CHECKPOINT_DISABLE": "1"}  # Turns off Consul's update check.
        return subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, env=environment)


def resident_mb(process: subprocess.Popen[bytes], name: str = "VmRSS") -> int:
    status = Path(f"/proc/{process.pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith(name))
    return int(line.split()[1]) // 1024


async def until_answered(session: aiohttp.ClientSession, path: str, *, within_s: float) -> float:
    """Poll `path` until it returns status 200, and return the elapsed seconds."""
    began_at = time.monotonic()
    while time.monotonic() < began_at + within_s:
        try:
            async with session.get(url(path)) as answer:
                await answer.read()
                if answer.status == 200:
                    return time.monotonic() - began_at
        except aiohttp.ClientError:
            pass
        await asyncio.sleep(0.05)
    raise SystemExit(f"timed out waiting for {path}")


class Stalls:
    """Tracks the agent's longest event loop stall in each completed metrics interval."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session
        self._by_interval: dict[str, float] = {}

    async def poll(self) -> None:
        async with self._session.get(url("/v1/agent/metrics")) as answer:
            found: Any = await answer.json()
        worst = max(
            (s["Max"] for s in found["Samples"] if s["Name"].endswith("runtime.loop_stall")),
            default=0.0,
        )
        self._by_interval[found["Timestamp"]] = worst

    async def during(self, work: Awaitable[object]) -> float:
        """Await `work` and return the longest stall during it, in milliseconds."""
        await asyncio.sleep(INTERVAL_S)
        await self.poll()
        known = set(self._by_interval)
        task = asyncio.ensure_future(work)
        while not task.done():
            await asyncio.wait([task], timeout=INTERVAL_S / 4)
            await self.poll()
        await task
        # Also include the metrics interval in which the work finished.
        await asyncio.sleep(INTERVAL_S + 1)
        await self.poll()
        return round(max(w for at, w in self._by_interval.items() if at not in known), 1)


async def load(session: aiohttp.ClientSession, numbers: range) -> None:
    """Write one key for each of `numbers`, in concurrent transactions."""
    value = base64.b64encode(VALUE).decode()
    starts = iter(range(numbers.start, numbers.stop, PER_TRANSACTION))

    async def write() -> None:
        for first in starts:
            operations = [
                {"KV": {"Verb": "set", "Key": f"load/{n % 1000:03}/{n:07}", "Value": value}}
                for n in range(first, min(first + PER_TRANSACTION, numbers.stop))
            ]
            async with session.put(url("/v1/txn"), json=operations) as answer:
                if answer.status != 200:
                    raise SystemExit(await answer.text())

    await asyncio.gather(*(write() for _ in range(WRITERS)))


async def save(session: aiohttp.ClientSession) -> int:
    """Download a snapshot and return its size in bytes."""
    size = 0
    async with session.get(url("/v1/snapshot")) as answer:
        assert answer.status == 200, await answer.text()
        async for chunk in answer.content.iter_chunked(1 << 18):
            size += len(chunk)
    return size


async def save_under_load(session: aiohttp.ClientSession, keys: int) -> None:
    saving = asyncio.ensure_future(save(session))
    first = keys
    while not saving.done():
        await load(session, range(first, first + PER_TRANSACTION * WRITERS))
        await asyncio.sleep(0.1)
        first += PER_TRANSACTION * WRITERS
    await saving


async def timed(work: Callable[[], Awaitable[object]]) -> tuple[float, object]:
    began_at = time.monotonic()
    result = await work()
    return round(time.monotonic() - began_at, 1), result


async def measure(options: argparse.Namespace, folder: Path) -> dict[str, object]:
    processes = [start(number, options, folder) for number in range(options.servers)]
    server = processes[0]
    timeout = aiohttp.ClientTimeout(total=300)
    try:
        async with aiohttp.ClientSession(timeout=timeout) as session:
            await until_answered(session, "/v1/session/list", within_s=60)
            found: dict[str, object] = {"empty_mb": resident_mb(server)}
            found["load_s"], _ = await timed(lambda: load(session, range(options.keys)))
            found["loaded_mb"] = resident_mb(server)
            found["peak_while_loading_mb"] = resident_mb(server, "VmHWM")
            stalls = Stalls(session)
            found["quiet_stall_ms"] = await stalls.during(asyncio.sleep(QUIET_S))
            found["saving_stall_ms"] = await stalls.during(save(session))
            found["saving_s"], found["file_bytes"] = await timed(lambda: save(session))
            found["saving_under_load_stall_ms"] = await stalls.during(
                save_under_load(session, options.keys)
            )
            found["peak_mb"] = resident_mb(server, "VmHWM")
            server.kill()
            server.wait()
            processes[0] = server = start(0, options, folder)
            path = "/v1/kv/load/000/0001000"
            found["restart_s"] = round(await until_answered(session, path, within_s=120), 1)
            found["restarted_mb"] = resident_mb(server)
            found["peak_while_restarting_mb"] = resident_mb(server, "VmHWM")
            return found
    finally:
        for process in processes:
            process.kill()
            process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", required=True)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--servers", type=int, default=1)
    parser.add_argument("--folder", type=Path, help="keep data and logs here")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="kv-million-") as made:
        folder = options.folder or Path(made)
        folder.mkdir(parents=True, exist_ok=True)
        print(json.dumps(asyncio.run(measure(options, folder)), indent=1))


if __name__ == "__main__":
    main()
