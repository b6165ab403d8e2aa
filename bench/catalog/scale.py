"""Measure an agent with 100,000 service instances from 1,000 origins, and a new agent's sync.

    python -m bench.catalog.scale --origins 1000 --instances 100 --checks 1

An origin is a simulated member that owns catalog records and only answers pings. One process
answers for all origins, on addresses in 127.1/16. A loader member sends every origin's records to
the first agent over the catalog protocol, and leaves. A second agent then joins the first. The
script reports the first agent's memory, the time from the second agent's start until it has every
instance, its ping latency during that time, and its cost of listing all checks.

    python -m bench.catalog.scale --origins 5000 --instances 1 --changes 3000 --rate 300

With `--changes`, no second agent runs. The script instead measures the cost of a catalog change to
the busiest agent in the pool, the root of the broadcast tree. The root receives every change from
its eight children, applies it, and forwards it to them. The origins do not answer anti-entropy.
"""

import argparse
import asyncio
import json
import os
import shlex
import socket
import statistics
import struct
import subprocess
import tempfile
import time
import urllib.request
import uuid
from collections.abc import Callable
from functools import cache, reduce
from itertools import count
from pathlib import Path
from typing import Any

from gossip import Address, Gossip, GossipConfig, Incarnation, MemberName, PoolConfig
from gossip.swim.versions import own_vsn
from gossip.types import SeqNo
from gossip.wire import PacketCodec, encode_message, encode_tags
from gossip.wire.messages import Ack, Alive, Dead, Ping, UserMessage
from svcmesh import __version__
from svcmesh.catalog.records import Body, CheckRecord, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.codec import (
    CATALOG_BYTE,
    encode_envelope,
    encoded_bytes,
    read_envelope_untrusted,
    unpack_envelope_untrusted,
)
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Ack as RelayAck
from svcmesh.catalog.replica.messages import CatalogMessage, Envelope, Page, Pages, Relay
from svcmesh.catalog.replica.paging import next_page, size_bytes
from svcmesh.catalog.replica.sending.broadcast import ENVELOPE_BYTES
from svcmesh.catalog.replica.sending.tree import BroadcastTree
from svcmesh.cluster.common.tags import local_tags
from svcmesh.simulate.traffic import Traffic

FIRST, SECOND, LOADER = "127.0.0.2", "127.0.0.3", "127.0.0.4"
ORIGIN_PORT = 8401
NAMES = 200
EPOCH = 1_700_000_000_000
PAGE_BYTES = 32_768
MEMBERS_PER_PACKET = 20
IP_PKTINFO = 8
PROBE_INTERVAL_S = 0.02
SETTLE_S = 10.0
READS = 5


def origin_id(number: int) -> NodeId:
    return NodeId(str(uuid.UUID(int=number + 1)))


def origin_name(number: int) -> str:
    return f"node-{number}"


def origin_number(name: str) -> int:
    return int(name.removeprefix("node-"))


def origin_host(number: int) -> str:
    return f"127.1.{number >> 8}.{number & 255}"


def origin_tags(number: int, options: argparse.Namespace) -> dict[str, str]:
    tags = local_tags(
        version=__version__,
        node_id=origin_id(number),
        datacenter="dc1",
        is_server=False,
        server_port=0,
        bootstrap=False,
        bootstrap_expect=0,
        wan_join_port=-1,
        wan_join_addr="",
    )
    if not options.changes:
        # Without this tag the member is still in the catalog, but agents do not sync with it.
        del tags["svcmesh"]
    return tags


def origin_alive(number: int, options: argparse.Namespace) -> Alive:
    host = socket.inet_aton(origin_host(number))
    meta = encode_tags(origin_tags(number, options))
    name = MemberName(origin_name(number))
    return Alive(Incarnation(1), name, host, ORIGIN_PORT, meta, own_vsn(4))


def origin_log(number: int, options: argparse.Namespace) -> Log:
    host = f"10.0.{number >> 8}.{number & 255}"
    bodies: list[Body] = [
        NodeRecord(
            name=origin_name(number),
            address=host,
            datacenter="dc1",
            tagged_addresses={"lan": host},
            meta={"consul-network-segment": ""},
        )
    ]
    for n in range(options.instances):
        name = f"svc{(number * options.instances + n) % NAMES}"
        service_id = f"{name}-{n}"
        tags = ("v1", "primary") if n % 2 else ("v1",)
        bodies.append(
            ServiceRecord(
                id=service_id,
                name=name,
                port=8000 + n,
                address=host,
                tags=tags,
                meta={"version": "1.2.3"},
            )
        )
        bodies += [
            CheckRecord(
                id=f"service:{service_id}:{k}",
                name=f"Service '{name}' check",
                status="passing",
                output="HTTP GET http://127.0.0.1:8080/health: 200 OK Output: ok",
                service_id=service_id,
                service_name=name,
                service_tags=tags,
                type="http",
            )
            for k in range(options.checks)
        ]
    log = Log(Origin(origin_id(number), EPOCH))
    for body in bodies:
        log.put(Entry(body_key(body), log.through + 1, encode_body(body), body))
        log.advance(log.through, log.through + 1)
    return log


class Origins:
    """Answers pings for all origins, and pings the second agent to measure its latency."""

    def __init__(self) -> None:
        self.sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.sock.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 21)
        self.sock.setblocking(False)
        self.sock.bind(("0.0.0.0", ORIGIN_PORT))
        self.listener = socket.create_server(("0.0.0.0", ORIGIN_PORT), backlog=128)
        """Makes the origins reachable over TCP. Connections are never served."""
        self.codec = PacketCodec(PoolConfig(), None, new_nonce=lambda: bytes(12))
        self.latencies_s: list[float] = []
        self.sent, self.received = Traffic(), Traffic()
        """The catalog messages exchanged with the first agent."""
        self.on_catalog: Callable[[int, bytes], None] = lambda _number, _payload: None
        """Called with the origin that a catalog message is addressed to, and its payload."""
        self._sent_at: dict[int, float] = {}
        self._number = 0
        asyncio.get_running_loop().add_reader(self.sock, self._answer)

    def ping(self, host: str, node: str) -> None:
        self._number += 1
        self._sent_at[self._number] = time.monotonic()
        message = Ping(SeqNo(self._number), MemberName(node))
        self.sock.sendto(self.codec.encode((encode_message(message),), crc=False), (host, 8301))

    def send_catalog(self, number: int, message: CatalogMessage) -> None:
        """Send the first agent a catalog message from an origin."""
        wall_ms = time.time_ns() // 1_000_000
        payload = encode_envelope(
            Envelope(origin_name(number), origin_id(number), wall_ms, message)
        )
        data = self.codec.encode((encode_message(UserMessage(payload)),), crc=False)
        self.sock.sendto(data, (FIRST, 8301))
        self.sent.count(len(data))

    def unanswered_s(self) -> float:
        """Return the age in seconds of the oldest unanswered ping, or 0 if there is none."""
        return time.monotonic() - min(self._sent_at.values(), default=time.monotonic())

    def _answer(self) -> None:
        for _ in range(64):
            try:
                data, ancillary, _, source = self.sock.recvmsg(65536, 64)
            except BlockingIOError:
                return
            _, local, _ = struct.unpack("=i4s4s", ancillary[0][2])
            for message in self.codec.decode_untrusted(data).messages:
                if isinstance(message, Ping):
                    reply = self.codec.encode((encode_message(Ack(message.seq_no)),), crc=False)
                    info = struct.pack("=i4s4s", 0, local, b"\0\0\0\0")
                    self.sock.sendmsg([reply], [(socket.IPPROTO_IP, IP_PKTINFO, info)], 0, source)
                elif isinstance(message, UserMessage) and message.payload[0] == CATALOG_BYTE:
                    self.received.count(len(data))
                    self.on_catalog(int.from_bytes(local[2:]), message.payload)
                elif isinstance(message, Ack) and message.seq_no in self._sent_at:
                    asked_at = self._sent_at.pop(message.seq_no)
                    self.latencies_s.append(time.monotonic() - asked_at)


def start(
    name: str, host: str, folder: Path, options: argparse.Namespace, *more: str
) -> subprocess.Popen[bytes]:
    command = [
        *shlex.split(options.bin), "agent", "-node", name, "-bind", host, "-client", host,
        "-data-dir", str(folder / name), *more,
    ]  # fmt: skip
    with (folder / f"{name}.log").open("wb") as log:
        return subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)


def get(host: str, path: str) -> Any:  # noqa: ANN401 -- arbitrary JSON
    with urllib.request.urlopen(f"http://{host}:8500{path}", timeout=10) as answer:
        return json.load(answer)


async def get_async(host: str, path: str) -> Any:  # noqa: ANN401 -- arbitrary JSON
    return await asyncio.to_thread(get, host, path)


async def until(what: str, within_s: float, condition: Any) -> float:  # noqa: ANN401 -- a coroutine function
    began_at = time.monotonic()
    while time.monotonic() - began_at < within_s:
        try:
            if await condition():
                return time.monotonic() - began_at
        except OSError:
            await asyncio.sleep(0.1)
        await asyncio.sleep(0.25)
    raise SystemExit(f"not within {within_s} s: {what}")


async def load(options: argparse.Namespace) -> None:
    """Announce all origins to the first agent as members, then send it their records."""
    tags = local_tags(
        version=__version__,
        node_id=str(uuid.uuid4()),
        datacenter="dc1",
        is_server=False,
        server_port=0,
        bootstrap=False,
        bootstrap_expect=0,
        wan_join_port=-1,
        wan_join_addr="",
    )
    gossip = await Gossip.create(
        GossipConfig(),
        name=MemberName("loader"),
        bind=Address(LOADER, 8301),
        tags=tags,
        incarnation=Incarnation(1),
        on_event=lambda _: None,
    )
    await gossip.join([f"{FIRST}:8301"])
    codec = PacketCodec(PoolConfig(), None, new_nonce=lambda: bytes(12))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        # Send everything twice, because a busy machine drops some packets.
        for first in (
            *range(0, options.origins, MEMBERS_PER_PACKET),
            *range(0, options.origins, MEMBERS_PER_PACKET),
        ):
            numbers = range(first, min(first + MEMBERS_PER_PACKET, options.origins))
            parts = [encode_message(origin_alive(number, options)) for number in numbers]
            sock.sendto(codec.encode(parts, crc=False), (FIRST, 8301))
            await asyncio.sleep(0.02)
    await until("members", 300, lambda: has_members(FIRST, options))
    pages: list[Page] = []
    for number in range(options.origins):
        log, after = origin_log(number, options), 0
        while after < log.through:
            pages.append(next_page(log, after, PAGE_BYTES, is_external=False))
            after = pages[-1].through
            is_last = number == options.origins - 1 and after == log.through
            if is_last or sum(map(size_bytes, pages)) >= PAGE_BYTES:
                message = Pages(tuple(pages), is_answer=False)
                wall_ms = time.time_ns() // 1_000_000
                envelope = Envelope("loader", NodeId(tags["id"]), wall_ms, message)
                gossip.send_payload(MemberName(options.name), encode_envelope(envelope))
                pages.clear()
                await asyncio.sleep(0.01)
                # Keep pace with the agent: payloads for a slow one are dropped and never resent.
                await get_async(FIRST, "/v1/status/leader")
    await until("records", 300, lambda: is_complete(FIRST, options))
    await gossip.leave()
    await gossip.close()
    # The loader gossips to random members, so its leave message may reach only origins.
    left = encode_message(Dead(Incarnation(1000), MemberName("loader"), MemberName("loader")))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.sendto(codec.encode([left], crc=False), (FIRST, 8301))


async def has_members(host: str, options: argparse.Namespace) -> bool:
    return len(await get_async(host, "/v1/agent/members")) >= options.origins + 2


async def is_complete(host: str, options: argparse.Namespace) -> bool:
    """Return True if the agent has all instances. Services loaded last are checked first."""
    wanted = options.origins * options.instances // NAMES
    last = [(options.origins * options.instances - k) % NAMES for k in (1, 50, 100)]
    # Unlike a lookup, which a server may answer, this request waits for the sync.
    await get_async(host, "/v1/health/state/warning?consistent")
    for number in (*last, *range(NAMES)):
        rows = await get_async(host, f"/v1/catalog/service/svc{number}")
        if len(rows) < wanted:
            return False
    return True


def rss_mb(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return round(int(next(x for x in lines if x.startswith("VmRSS")).split()[1]) / 1024, 1)


async def probe(origins: Origins) -> None:
    while True:
        origins.ping(SECOND, "second")
        await asyncio.sleep(PROBE_INTERVAL_S)


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def root_name(options: argparse.Namespace) -> str:
    """Return a node name that makes the first agent the root of the broadcast tree."""
    tree = origin_tree(options.origins)
    return next(name for n in count() if tree.parent(name := f"first-{n}") is None)


@cache
def origin_tree(origins: int) -> BroadcastTree:
    return reduce(BroadcastTree.with_member, map(origin_name, range(origins)), BroadcastTree())


class Neighbors:
    """The root's children in the broadcast tree. They batch changes and acknowledge packets."""

    def __init__(self, origins: Origins, options: argparse.Namespace) -> None:
        self._origins = origins
        self._tree = origin_tree(options.origins).with_member(options.name)
        self._batches: dict[str, list[Page]] = {}
        self._numbers = count()
        self.forwarded = 0
        """The number of changes that the root has sent down, summed over its children."""
        origins.on_catalog = self._receive

    def submit(self, number: int, page: Page) -> None:
        """Add an origin's change to the next batch of the root's child above that origin."""
        name = origin_name(number)
        child = [*self._tree.ancestors(name), name][1]
        if child not in self._batches:
            delay_s = 1 / ReplicaConfig().batch_rate_per_s
            asyncio.get_running_loop().call_later(delay_s, self._send_batch, child)
        self._batches.setdefault(child, []).append(page)

    def _send_batch(self, child: str) -> None:
        pages = self._batches.pop(child)
        per_packet = (ReplicaConfig().datagram_bytes_max - ENVELOPE_BYTES) // encoded_bytes(
            pages[0]
        )
        for first in range(0, len(pages), per_packet):
            packet = Relay(next(self._numbers), 0, None, tuple(pages[first : first + per_packet]))
            self._origins.send_catalog(origin_number(child), packet)

    def _receive(self, number: int, payload: bytes) -> None:
        envelope = read_envelope_untrusted(*unpack_envelope_untrusted(payload, bytes_max=1 << 20))
        if isinstance(relay := envelope.message, Relay) and relay.depth is not None:
            self.forwarded += len(relay.pages)
            checksum = self._tree.subtree(origin_name(number), relay.depth).checksum
            self._origins.send_catalog(number, RelayAck(relay.number, relay.attempt, checksum))


def change_page(number: int, options: argparse.Namespace) -> Page:
    """Return the registration of a service on an origin that has only its initial records."""
    log = origin_log(number, options)
    # As large as the simulator's services, so that the packet rates match those of broadcast.py.
    service_id, meta = f"{origin_name(number)}-service-1", {"version": str(number)}
    service = ServiceRecord(id=service_id, name="new", port=8080, tags=("primary",), meta=meta)
    entry = Entry(body_key(service), log.through + 1, encode_body(service), service)
    return Page(False, log.origin, 0, 0, log.through, entry.seq, False, (entry,))


async def measure_changes(
    origins: Origins, pid: int, options: argparse.Namespace
) -> dict[str, object]:
    """Measure the first agent's cost to receive, apply and forward one change of each origin."""
    changes = options.changes
    pages = [change_page(number, options) for number in range(changes)]
    neighbors = Neighbors(origins, options)
    await asyncio.sleep(SETTLE_S)
    before_s = cpu_s(pid)
    await asyncio.sleep(SETTLE_S)
    idle = (cpu_s(pid) - before_s) / SETTLE_S
    origins.sent, origins.received = Traffic(), Traffic()
    before_s, began_at = cpu_s(pid), time.monotonic()
    for number, page in enumerate(pages):
        await asyncio.sleep(began_at + number / options.rate - time.monotonic())
        neighbors.submit(number, page)
    await asyncio.sleep(1.0)
    busy_s = cpu_s(pid) - before_s - idle * (time.monotonic() - began_at)
    return {
        "idle_cpu_percent": round(100 * idle, 2),
        "cpu_ms_per_change": round(1000 * busy_s / changes, 3),
        "packets_in_per_change": round(origins.sent.packets / changes, 2),
        "bytes_in_per_change": round(origins.sent.bytes / changes),
        "packets_out_per_change": round(origins.received.packets / changes, 2),
        "bytes_out_per_change": round(origins.received.bytes / changes),
        "tree_copies_out_per_change": round(neighbors.forwarded / changes, 2),
        "changes_applied": len(await get_async(FIRST, "/v1/catalog/service/new")),
    }


async def measure_check_list(pid: int) -> dict[str, float]:
    """Measure the second agent's cost to list all checks, as Fabio does after every change."""

    def change_and_read(number: int) -> int:
        api = f"http://{SECOND}:8500/v1"
        check = json.dumps({"Name": f"new-{number}", "TTL": "1h"}).encode()
        change = urllib.request.Request(f"{api}/agent/check/register", check, method="PUT")
        urllib.request.urlopen(change, timeout=30).close()
        with urllib.request.urlopen(f"{api}/health/state/any", timeout=30) as response:
            return len(response.read())

    before_s, before_mb = cpu_s(pid), rss_mb(pid)
    sizes = [await asyncio.to_thread(change_and_read, number) for number in range(READS)]
    return {
        "response_mb": round(sizes[-1] / 1e6, 1),
        "cpu_s_per_read": round((cpu_s(pid) - before_s) / READS, 2),
        "added_memory_mb": round(rss_mb(pid) - before_mb),
    }


async def measure(options: argparse.Namespace, folder: Path) -> dict[str, object]:
    origins = Origins()
    processes = [start(options.name, FIRST, folder, options, "-server", "-bootstrap-expect=1")]
    try:
        await until("the first agent answers", 20, lambda: get_async(FIRST, "/v1/agent/self"))
        empty_mb = rss_mb(processes[0].pid)
        await load(options)
        loaded_mb = rss_mb(processes[0].pid)
        if options.changes:
            memory = {"agent_empty_mb": empty_mb, "agent_loaded_mb": loaded_mb}
            return memory | await measure_changes(origins, processes[0].pid, options)
        began_at = time.monotonic()
        processes.append(start("second", SECOND, folder, options, "-retry-join", FIRST))
        await until("the second agent answers", 20, lambda: get_async(SECOND, "/v1/agent/self"))
        probing = asyncio.create_task(probe(origins))
        await until("the second agent has all", 120, lambda: is_complete(SECOND, options))
        took_s = time.monotonic() - began_at
        probing.cancel()
        latencies_s = sorted(origins.latencies_s)
        return {
            "origins": options.origins,
            "instances": options.origins * options.instances,
            "checks": options.origins * options.instances * options.checks,
            "first_agent_empty_mb": empty_mb,
            "first_agent_loaded_mb": loaded_mb,
            "second_agent_complete_after_start_s": round(took_s, 2),
            "second_agent_mb": rss_mb(processes[1].pid),
            "second_agent_ping_ms": {
                "answered": len(latencies_s),
                "median": round(1e3 * statistics.median(latencies_s), 2),
                "p99": round(1e3 * latencies_s[int(len(latencies_s) * 0.99)], 1),
                "slowest": round(1e3 * max(latencies_s[-1], origins.unanswered_s()), 1),
            },
            "check_list": await measure_check_list(processes[1].pid),
        }
    finally:
        for process in processes:
            process.kill()
            process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--bin", default=".venv/bin/svcmesh")
    parser.add_argument("--origins", type=int, default=1000)
    parser.add_argument("--instances", type=int, default=100, help="instances per origin")
    parser.add_argument("--checks", type=int, default=0, help="checks per instance")
    parser.add_argument("--changes", type=int, default=0, help="origins that send one change")
    parser.add_argument("--rate", type=float, default=300, help="changes per second")
    options = parser.parse_args()
    if options.changes > options.origins:
        parser.error("--changes must not exceed --origins")
    options.name = root_name(options)
    with tempfile.TemporaryDirectory(prefix="scale-") as folder:
        print(json.dumps(asyncio.run(measure(options, Path(folder))), indent=1))


if __name__ == "__main__":
    main()
