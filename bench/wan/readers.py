"""The clients of `mass_failover.py`, each of which resolves many services through one agent.

An outcome is `local`, `remote`, `empty` (or NXDOMAIN) or `error`.
"""

import asyncio
import shlex
import socket
import struct
from collections import Counter
from collections.abc import AsyncIterator, Coroutine, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import batched, count
from pathlib import Path
from typing import Protocol

from h2.connection import H2Connection
from h2.events import DataReceived

from bench.lib.agents import Agent
from svcmesh.integrations.xds.messages import ENDPOINTS, METHOD
from svcmesh.integrations.xds.stream import NAMES_MAX
from svcmesh.lib.golang.protobuf import nested_fields_untrusted, text, text_untrusted

NETWORKS = {"local": "10.1.", "remote": "10.2."}
"""The address prefixes of the instances in the two datacenters."""
NXDOMAIN = 3
DNS_TIMEOUT_S = 5.0


class Reader(Protocol):
    latest: dict[str, str]
    """The latest outcome of each name."""
    seen: Counter[str]
    """How often each outcome has occurred."""


def outcome_of(addresses: str) -> str:
    return next((place for place, prefix in NETWORKS.items() if prefix in addresses), "empty")


def _query(service: str) -> bytes:
    labels = service, "service", "consul", ""
    name = b"".join(bytes([len(label)]) + label.encode() for label in labels)
    return struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + name + struct.pack("!2H", 1, 1)


def _outcome_of_response(response: bytes) -> str:
    """Read a DNS response with at most one A record, at its end. A parser would be too slow."""
    if response[3] & 15 not in (0, NXDOMAIN):
        return "error"
    has_answer = response[6:8] != b"\0\0"
    return outcome_of(socket.inet_ntoa(response[-4:])) if has_answer else "empty"


class Dns:
    def __init__(self, agent: Agent) -> None:
        self._address = agent.address, 8600
        self.latest, self.seen = dict[str, str](), Counter[str]()

    async def ask(self, name: str) -> str:
        """Send one query, without a retry, and return its outcome."""
        with self._connect() as client:
            client.send(_query(name))
            receiving = asyncio.get_running_loop().sock_recv(client, 4096)
            try:
                return _outcome_of_response(await asyncio.wait_for(receiving, DNS_TIMEOUT_S))
            except TimeoutError:
                return "error"

    async def flood(self, rate: int) -> None:
        """Look up `rate` new unknown names a second until canceled, and count the responses."""
        with self._connect() as client:
            for numbers in batched(count(), rate // 50, strict=False):
                for number in numbers:
                    client.send(_query(f"typo{number}"))
                await asyncio.sleep(1 / 50)
                with suppress(BlockingIOError):
                    while True:
                        self.seen[_outcome_of_response(client.recv(4096))] += 1

    def _connect(self) -> socket.socket:
        client = socket.socket(type=socket.SOCK_DGRAM)
        client.setblocking(False)
        client.connect(self._address)
        return client

    async def ask_all(self, names: Iterable[str]) -> None:
        """Look up all names at once, in bursts that the agent's socket can hold."""

        async def record(name: str) -> None:
            self.latest[name] = outcome = await self.ask(name)
            self.seen[outcome] += 1

        async with asyncio.TaskGroup() as tasks:
            for burst in batched(names, 50, strict=False):
                for name in burst:
                    tasks.create_task(record(name))
                await asyncio.sleep(0.01)


class Xds:
    def __init__(self) -> None:
        self.latest, self.seen = dict[str, str](), Counter[str]()

    async def follow(self, agent: Agent, names: Sequence[str]) -> None:
        """Subscribe to the endpoints of `names` until canceled."""
        streams = batched(names, NAMES_MAX, strict=False)
        await asyncio.gather(*(self._follow_stream(agent, part) for part in streams))

    async def _follow_stream(self, agent: Agent, names: Sequence[str]) -> None:
        reader, writer = await asyncio.open_connection(agent.address, 8502)
        request = b"".join(text(3, name) for name in names) + text(4, ENDPOINTS)
        connection, received = H2Connection(), b""
        connection.initiate_connection()
        headers = {":method": "POST", ":scheme": "http", ":path": METHOD, ":authority": "agent"}
        connection.send_headers(1, [*headers.items()])
        connection.send_data(1, b"\0" + len(request).to_bytes(4, "big") + request)
        try:
            while True:
                writer.write(connection.data_to_send())
                if not (data := await reader.read(65536)):
                    raise SystemExit(f"{agent.name} has closed an xDS connection")
                for event in connection.receive_data(data):
                    if isinstance(event, DataReceived):
                        connection.acknowledge_received_data(event.flow_controlled_length, 1)
                        received = self._read_messages(received + event.data)
        finally:
            writer.close()

    def _read_messages(self, data: bytes) -> bytes:
        """Record the complete gRPC messages in `data`, and return the rest."""
        while len(data) >= (end := 5 + int.from_bytes(data[1:5], "big")):
            for assignment in nested_fields_untrusted(data[5:end], 2, 2):
                outcome = outcome_of(assignment.decode("latin-1"))
                self.latest[text_untrusted(assignment, 1)] = outcome
                self.seen[outcome] += 1
            data = data[end:]
        return data


class Template:
    """Runs `svcmesh template`, and reads each version of a file with one pool for each name."""

    def __init__(self) -> None:
        self.latest, self.seen = dict[str, str](), Counter[str]()

    async def follow(self, agent: Agent, names: Sequence[str], command: str, folder: Path) -> None:
        source, output = folder / "pools.j2", folder / "pools"
        pool = "{% for one in routed(name) %}{{ one.address }}{% endfor %}"
        template = f"{{% for name in {[*names]} %}}{{{{ name }}}}={pool};\n{{% endfor %}}"
        await asyncio.to_thread(source.write_text, template)
        process = await asyncio.create_subprocess_exec(
            *shlex.split(command), "template", f"-http-addr={agent.address}:8500",
            f"-template={source}:{output}:cat {output}",
            stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.DEVNULL,
        )  # fmt: skip
        assert process.stdout is not None
        try:
            async for line in process.stdout:
                name, _, addresses = line.decode().partition("=")
                if addresses:
                    self.latest[name] = outcome = outcome_of(addresses)
                    self.seen[outcome] += 1
        finally:
            process.kill()
            await process.wait()


@asynccontextmanager
async def in_background(*work: Coroutine[None, None, None]) -> AsyncIterator[None]:
    """Run `work` while the block runs."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(one) for one in work]
        yield
        for task in tasks:
            task.cancel()
