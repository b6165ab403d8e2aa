"""Check the KV store's guarantees while servers are killed, paused and partitioned under load.

Runs three servers of any executable that accepts Consul's agent flags, and clients that write,
check-and-set, read and lock:

    python -m tests.faults.raft_chaos --bin .venv/bin/svcmesh --seconds 600

Every `--every` seconds one server, usually the leader, is killed with SIGKILL and restarted, paused
and resumed, or partitioned from the other servers while clients can still reach it. Partitions use
one network namespace per server, which requires root; `--faults kill,stop` runs on loopback.

The script checks that:

- each key's history is linearizable, including `consistent` and default reads (a failing history is
  written to `--folder`);
- no acknowledged write is missing at the end;
- no two clients held a lock at the same time, and its lock index increased;
- all servers end with the same state.

It also reports the time from each leader fault until a write sent after the fault is acknowledged.
That figure is meaningful only if a killed server is back before the next fault, which may not hold
on an overloaded machine. The exit status is 1 if any check fails.
"""

import argparse
import asyncio
import contextlib
import json
import os
import shlex
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from random import Random

from tests.faults.raft_clients import CLIENT_LOCK, RAW_LOCK, Client, Hold, Record
from tests.svcmesh.raft.linearizability import inexplicable_keys

SERVERS = 3
LOCKERS = 3
"""Clients per lock. One lock uses raw HTTP requests, and the other uses the client library."""
HUB, LINK, NETWORK = "chaos-hub", "chaos", "10.79.0"
UNUSED_MAC = "02:00:00:00:00:79"
STARTING_S_MAX = 60.0
FAULT_S = 2.5


def run(command: str) -> None:
    subprocess.run(shlex.split(command), check=True)


def namespace_name(number: int) -> str:
    return f"chaos-{number}"


@contextlib.contextmanager
def network_namespaces() -> Iterator[None]:
    """Create a network namespace for each server and one for the clients, joined by a bridge."""
    names = [HUB, *(namespace_name(number) for number in range(1, SERVERS + 1))]
    try:
        for name in names:
            run(f"ip netns add {name}")
            run(f"ip -n {name} link set lo up")
        run(f"ip -n {HUB} link add bridge type bridge")
        run(f"ip -n {HUB} address add {NETWORK}.254/24 dev bridge")
        run(f"ip -n {HUB} link set bridge up")
        for number in range(1, SERVERS + 1):
            name, port = namespace_name(number), f"port{number}"
            run(f"ip link add {LINK} netns {name} type veth peer {port} netns {HUB}")
            run(f"ip -n {name} address add {NETWORK}.{number}/24 dev {LINK}")
            run(f"ip -n {name} link set {LINK} up")
            run(f"ip -n {HUB} link set {port} master bridge up")
        yield
    finally:
        for name in names:
            subprocess.run(["ip", "netns", "delete", name], check=False)


class Server:
    """A server process, with methods to inject and repair faults."""

    def __init__(self, number: int, options: argparse.Namespace, folder: Path) -> None:
        self.number, self._options, self._folder = number, options, folder
        network = NETWORK if options.is_inside else "127.0.0"
        self.address = f"{network}.{number}"
        flags = ["agent", "-server", f"-bootstrap-expect={SERVERS}", "-node", f"s{number}"]
        flags += ["-bind", self.address, "-client", self.address]
        flags += ["-data-dir", str(folder / f"s{number}"), "-retry-interval", "1s"]
        for other in range(1, SERVERS + 1):
            flags += ["-retry-join", f"{network}.{other}"]
        prefix = ["ip", "netns", "exec", namespace_name(number)] if options.is_inside else []
        self._command = [*prefix, *shlex.split(options.bin), *flags]
        self.start()

    def start(self) -> None:
        with (self._folder / f"s{self.number}.log").open("ab") as log:
            self.process = subprocess.Popen(self._command, stdout=log, stderr=subprocess.STDOUT)

    def get(self, path: str, timeout_s: float = 1.0) -> object:
        """Return the JSON response for `path`, or None if the request fails."""
        with contextlib.suppress(OSError, ValueError):
            url = f"http://{self.address}:8500{path}"
            with urllib.request.urlopen(url, timeout=timeout_s) as response:
                return json.loads(response.read())
        return None

    def inject_fault(self, fault: str) -> None:
        match fault:
            case "kill":
                self.process.kill()
                self.process.wait()
            case "stop":
                os.kill(self.process.pid, signal.SIGSTOP)
            case _:
                self._cut(is_cut=True)

    def repair_fault(self, fault: str) -> None:
        match fault:
            case "kill":
                self.start()
            case "stop":
                os.kill(self.process.pid, signal.SIGCONT)
            case _:
                self._cut(is_cut=False)

    def _cut(self, *, is_cut: bool) -> None:
        """Drop or restore traffic with the other servers, using ARP entries for an unused MAC."""
        for other in range(1, SERVERS + 1):
            if other == self.number:
                continue
            for here, there in ((self.number, other), (other, self.number)):
                verb = "replace" if is_cut else "delete"
                to = f"lladdr {UNUSED_MAC} nud permanent" if is_cut else ""
                run(f"ip -n {namespace_name(here)} neigh {verb} {NETWORK}.{there} dev {LINK} {to}")


def leader_of(servers: list[Server]) -> Server | None:
    """Return the server that most servers report as the leader, or None."""
    named = Counter(str(server.get("/v1/status/leader") or "") for server in servers)
    named.pop("", None)
    if not named:
        return None
    address = named.most_common(1)[0][0].rpartition(":")[0]
    return next((server for server in servers if server.address == address), None)


async def wait_for_cluster(servers: list[Server]) -> None:
    """Wait until every server reports that all servers are voters."""
    ends_at = time.monotonic() + STARTING_S_MAX
    while time.monotonic() < ends_at:
        await asyncio.sleep(0.2)
        views = [await asyncio.to_thread(s.get, "/v1/operator/raft/configuration") for s in servers]
        voters = [
            sum(bool(one["Voter"]) for one in view["Servers"]) if isinstance(view, dict) else 0
            for view in views
        ]
        if voters == [SERVERS] * SERVERS:
            return
    raise SystemExit("the servers did not form a Raft cluster")


async def find_leader(servers: list[Server], until: float) -> Server | None:
    """Poll for the leader. Return None if none is known by the monotonic time `until`."""
    while (leader := await asyncio.to_thread(leader_of, servers)) is None:
        if time.monotonic() > until:
            return None
        await asyncio.sleep(0.1)
    return leader


async def inject_faults(
    servers: list[Server], ends_at: float, options: argparse.Namespace
) -> list[tuple[float, str, bool]]:
    """Inject faults one at a time. Return each one's time, type and whether it hit the leader."""
    rng, done = Random(options.seed), list[tuple[float, str, bool]]()
    kinds = options.faults.split(",")
    next_at = time.monotonic() + options.every / 2
    while next_at + FAULT_S < ends_at and len(done) < options.faults_max:
        await asyncio.sleep(max(0.0, next_at - time.monotonic()))
        next_at += options.every
        leader = await find_leader(servers, next_at)
        victim = leader if leader and rng.random() < options.leader_share else rng.choice(servers)
        fault = kinds[len(done) % len(kinds)]
        await asyncio.to_thread(victim.inject_fault, fault)
        done.append((time.monotonic(), fault, victim is leader))
        await asyncio.sleep(FAULT_S)
        await asyncio.to_thread(victim.repair_fault, fault)
    return done


async def final_state(servers: list[Server]) -> list[object]:
    """Return each server's local KV entries, after waiting up to 20 s for them to match."""
    states: list[object] = []
    ends_at = time.monotonic() + 20.0
    while time.monotonic() < ends_at:
        states = [await asyncio.to_thread(s.get, "/v1/kv/?recurse&stale", 10.0) for s in servers]
        if states[0] is not None and all(state == states[0] for state in states):
            break
        await asyncio.sleep(0.5)
    return states


def gaps_s(record: Record, faults: list[tuple[float, str, bool]]) -> dict[str, list[float]]:
    """Return, by fault type, the seconds from each leader fault until a new write succeeded."""
    found: dict[str, list[float]] = {}
    for at, fault, is_leader in faults:
        after = [returned for asked, returned in record.written_at if asked > at]
        if is_leader and after:
            found.setdefault(fault, []).append(round(min(after) - at, 2))
    return found


def lock_problems(record: Record) -> list[str]:
    """Describe every lock that was lost early, held twice, or whose index did not increase."""
    found = [f"the lock was lost before its session expired: {each}" for each in record.stolen]
    for lock in (RAW_LOCK, CLIENT_LOCK):
        holds = sorted((h for h in record.holds if h.lock == lock), key=lambda h: h.begins_at)
        last: Hold | None = None
        for one, other in pairwise(holds):
            last = one if last is None or one.ends_at > last.ends_at else last
            if other.begins_at < last.ends_at:
                found.append(f"{lock}: {last} and {other} at once")
            # A client whose release failed can still hold the lock, at the same index.
            may_stay = lock == RAW_LOCK and other.client == one.client
            if other.fence < one.fence + (not may_stay):
                found.append(f"{lock}: the index went from {one} to {other}")
    return found


async def measure(options: argparse.Namespace, folder: Path) -> dict[str, object]:
    servers = [Server(number, options, folder) for number in range(1, SERVERS + 1)]
    record, clients = Record(), list[Client]()
    try:
        await wait_for_cluster(servers)
        addresses = [server.address for server in servers]
        clients = [Client(n, addresses, record, options.seed) for n in range(options.clients)]
        probes = [
            Client(options.clients + n, [address], record, options.seed)
            for n, address in enumerate(addresses)
        ]
        ends_at = time.monotonic() + options.seconds
        work = [probe.run_probe(ends_at) for probe in probes]
        work += [client.run_lock(ends_at) for client in clients[:LOCKERS]]
        work += [client.run_client_lock(ends_at) for client in clients[LOCKERS : 2 * LOCKERS]]
        work += [client.run(ends_at, options.pause) for client in clients[2 * LOCKERS :]]
        clients += probes
        faults, *_ = await asyncio.gather(inject_faults(servers, ends_at, options), *work)
        states = await final_state(servers)
        for key in sorted({operation.key for operation in record.operations}):
            await clients[0].get(key, "consistent")
    finally:
        for client in clients:
            await client.close()
        for server in servers:
            server.process.kill()
            server.process.wait()
    inexplicable = inexplicable_keys(record.operations)
    for key in inexplicable:
        lines = [f"{o}\n" for o in record.operations if o.key == key]
        (folder / f"{key.replace('/', '-')}.history").write_text("".join(lines))
    kept = {row["Key"] for row in states[0]} if isinstance(states[0], list) else set()
    gaps = gaps_s(record, faults)
    together = [gap for some in gaps.values() for gap in some]
    return {
        "broken": {
            "not_linearizable": inexplicable,
            "lost_writes": sorted(key for key, _ in record.acknowledged if key not in kept),
            "locks": lock_problems(record),
            "states_differ": any(state != states[0] for state in states),
        },
        "faults": dict(Counter(f"{kind}{' leader' * led}" for _, kind, led in faults)),
        "operations": len(record.operations) + len(record.acknowledged),
        "requests": dict(sorted(record.outcomes.items())),
        "acknowledged_writes": len(record.written_at),
        "lock_holds": dict(Counter(hold.lock for hold in record.holds)),
        "longest_wait_s": round(record.longest_s, 2),
        "write_gap_s": gaps,
        "write_gap_median_s": round(statistics.median(together), 2) if together else None,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", required=True)
    parser.add_argument("--seconds", type=float, default=120)
    parser.add_argument("--clients", type=int, default=16 + 2 * LOCKERS)
    parser.add_argument("--pause", type=float, default=0.04, help="seconds between two requests")
    parser.add_argument("--every", type=float, default=5, help="seconds between two faults")
    parser.add_argument("--faults", default="kill,stop,cut")
    parser.add_argument("--faults-max", type=int, default=1_000_000)
    parser.add_argument(
        "--leader-share", type=float, default=0.7, help="fraction of faults aimed at the leader"
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--folder", type=Path, help="keep logs and data here")
    parser.add_argument("--inside", dest="is_inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if "cut" in options.faults.split(",") and not options.is_inside:
        with network_namespaces():
            again = ["ip", "netns", "exec", HUB, *sys.orig_argv, "--inside"]
            raise SystemExit(subprocess.run(again, check=False).returncode)
    folder = options.folder or Path(tempfile.mkdtemp(prefix="raft-chaos-"))
    folder.mkdir(parents=True, exist_ok=True)
    report = asyncio.run(measure(options, folder))
    print(json.dumps(report, indent=1))
    broken = report["broken"]
    is_broken = isinstance(broken, dict) and any(broken.values())
    if is_broken:
        print(f"logs in {folder}", file=sys.stderr)
    elif options.folder is None:
        shutil.rmtree(folder)
    raise SystemExit(is_broken)


if __name__ == "__main__":
    main()
