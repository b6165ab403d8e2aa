"""Measure the cost of xDS and Eureka clients to an agent, and the xDS update latency.

    python -m bench.mesh.xds_eureka --clients 1000 --seconds 20

Each xDS client has its own connection. Eureka clients renew their lease and fetch the delta every
30 seconds, while one instance per second re-registers.
"""

import argparse
import asyncio
import resource
import tempfile
import time
from pathlib import Path
from typing import Any

import aiohttp
import psutil

from svcmesh.integrations.xds.messages import ENDPOINTS
from svcmesh.lib.golang.protobuf import text
from tests.interop.processes import Svcmesh, running, wait_until
from tests.svcmesh.agent.xds_client import XdsClient

ADDRESS = "127.0.85.1"
EUREKA = f"http://{ADDRESS}:8761/eureka/apps"
CHANGES = 5
NETWORK = b"10.9.9."
"""Address prefix of the instances that the benchmark registers."""
PERIOD_S = 30


def frame(kind: int, stream: int, content: bytes) -> bytes:
    """Encode an HTTP/2 frame."""
    return len(content).to_bytes(3, "big") + bytes((kind, 0)) + stream.to_bytes(4, "big") + content


_REQUEST = text(3, "web") + text(4, ENDPOINTS)
ACK = frame(6, 0, bytes(8)) + frame(0, 1, b"\0" + len(_REQUEST).to_bytes(4, "big") + _REQUEST)


def cpu_s(process: psutil.Process) -> float:
    return sum(process.cpu_times()[:2])


class Follower(XdsClient):
    """An xDS client that responds to each update as gRPC does, with a ping and an ACK."""

    updated_at = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert isinstance(transport, asyncio.Transport)
        self._write = transport.write

    def data_received(self, data: bytes) -> None:
        if NETWORK in data:
            self.updated_at = time.monotonic()
            self._write(ACK)


async def xds(agent: Svcmesh, process: psutil.Process, count: int) -> None:
    """Connect `count` xDS clients that watch one service, then change it and time the updates."""
    before = process.memory_info().rss
    loop = asyncio.get_running_loop()
    clients: list[Follower] = []
    for _ in range(count):
        _, client = await loop.create_connection(lambda: Follower("web"), ADDRESS, 8502)
        clients.append(client)
    await asyncio.sleep(2)
    each_kb = (process.memory_info().rss - before) / count / 1e3
    print(f"{count} xDS clients: {each_kb:.0f} kB of memory each")
    for number in range(CHANGES):
        address = f"{NETWORK.decode()}{number}"
        began, cpu, own_cpu = time.monotonic(), cpu_s(process), time.process_time()
        await asyncio.to_thread(agent.register, Name="web", ID=address, Address=address, Port=80)
        while any(one.updated_at < began for one in clients):  # noqa: ASYNC110  # polled
            await asyncio.sleep(0.01)
        last_ms = 1e3 * (max(one.updated_at for one in clients) - began)
        agent_ms, clients_ms = 1e3 * (cpu_s(process) - cpu), 1e3 * (time.process_time() - own_cpu)
        await asyncio.sleep(1)
        print(
            f"  last client updated after {last_ms:.0f} ms. CPU time until then: agent "
            f"{agent_ms:.0f} ms, clients {clients_ms:.0f} ms; "
            f"agent including all ACKs: {1e3 * (cpu_s(process) - cpu):.0f} ms"
        )


async def eureka(process: psutil.Process, count: int, seconds: int) -> None:
    """Register `count` Eureka instances, then renew their leases and fetch deltas."""

    def instance(number: int) -> dict[str, Any]:
        address = f"10.1.{number // 250}.{number % 250}"
        return {
            "instanceId": f"i{number}",
            "hostName": address,
            "ipAddr": address,
            "app": f"APP{number % 50}",
            "port": {"$": 80, "@enabled": "true"},
            "healthCheckUrl": f"http://{address}/actuator/health",
            "metadata": {"management.port": "80"},
        }

    headers = {"Accept": "application/json"}
    async with aiohttp.ClientSession(headers=headers, raise_for_status=True) as http:

        async def register(number: int) -> None:
            body = {"instance": instance(number)}
            async with http.post(f"{EUREKA}/APP{number % 50}", json=body):
                pass

        async def renew(number: int) -> None:
            async with http.put(f"{EUREKA}/APP{number % 50}/i{number}"):
                pass
            async with http.get(f"{EUREKA}/delta") as answer:
                await answer.read()

        for number in range(count):
            await register(number)
        began, cpu = time.monotonic(), cpu_s(process)
        async with asyncio.TaskGroup() as tasks:
            for turn in range(seconds * count // PERIOD_S):
                tasks.create_task(renew(turn % count))
                if turn % (count // PERIOD_S or 1) == 0:
                    tasks.create_task(register(turn % count))
                await asyncio.sleep(began + turn * PERIOD_S / count - time.monotonic())
        share = 100 * (cpu_s(process) - cpu) / (time.monotonic() - began)
        print(f"{count} Eureka clients: {share:.1f} % of a core")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--seconds", type=int, default=20)
    options = parser.parse_args()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with tempfile.TemporaryDirectory() as folder:
        flags = ("-server", "-bootstrap", "-grpc-port=8502", "-eureka-port=8761")
        agent = Svcmesh("n1", ADDRESS, Path(folder), *flags)
        with running(agent):
            # The HTTP API responds a moment before the gRPC port is open.
            wait_until(lambda: "agent running" in agent.output(), what="the agent has started")
            process = psutil.Process(agent.process.pid)
            await xds(agent, process, options.clients)
            if options.seconds:
                await eureka(process, options.clients, options.seconds)


if __name__ == "__main__":
    asyncio.run(main())
