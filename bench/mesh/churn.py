"""Count failed requests through HAProxy or a gRPC channel while instances are replaced.

    python -m bench.mesh.churn haproxy --seconds 120
    python -m bench.mesh.churn grpc --seconds 120

Every second, a new instance replaces the oldest of ten. Most instances are deregistered, keep
serving for 2 s and then stop. One in ten is killed without deregistering, so its in-flight requests
may fail.
"""

import argparse
import asyncio
import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from multiprocessing.context import ForkServerProcess
from pathlib import Path

import aiohttp
import grpc
import grpc.aio
from msgspec import Struct

from tests.interop.manual import snippet
from tests.interop.processes import Child, Svcmesh, killed_on_exit

ADDRESS = "127.0.87.2"
TEMPLATE = Path(__file__).parents[2] / "examples" / "templates" / "haproxy.cfg.j2"
PORT = 9000
RUNNING = 10
SLOTS = 13
"""The number of service IDs and ports, which are reused round-robin."""
KILLED_EACH = 10
DRAIN_S = 2.0
REQUESTS_PER_S = 500
REQUEST_S = 0.01
TIMEOUT_S = 10.0

ERRORS = (aiohttp.ClientError, grpc.aio.AioRpcError, TimeoutError)

SendRequest = Callable[[], Awaitable[bytes]]
"""Sends one request and returns the name of the instance that responded."""


# -- service instances, one process each


def serve_http(port: int, name: str) -> None:
    answer = f"HTTP/1.1 200 OK\r\nContent-Length: {len(name)}\r\n\r\n{name}".encode()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            while True:
                await reader.readuntil(b"\r\n\r\n")
                await asyncio.sleep(REQUEST_S)
                writer.write(answer)

    async def serve() -> None:
        await (await asyncio.start_server(handle, ADDRESS, port)).serve_forever()

    asyncio.run(serve())


def serve_grpc(port: int, name: str) -> None:
    def answer(request: bytes, context: grpc.ServicerContext) -> bytes:
        time.sleep(REQUEST_S)
        return name.encode()

    class Handler(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
            return grpc.unary_unary_rpc_method_handler(answer)

    server = grpc.server(ThreadPoolExecutor(8), handlers=(Handler(),))
    server.add_insecure_port(f"{ADDRESS}:{port}")
    server.start()
    server.wait_for_termination()


class Instance(Struct):
    name: str
    process: ForkServerProcess
    left_at: float = 0.0
    """Monotonic time of deregistration, or 0 if the instance was not deregistered."""
    ended_at: float = 0.0
    last_request_at: float = 0.0
    """Monotonic start time of the latest request that the instance served."""


class Instances:
    """Starts and stops the instances of the service. `all` includes the stopped ones."""

    def __init__(self, agent: Svcmesh, serve: Callable[[int, str], None]) -> None:
        self._agent, self._serve = agent, serve
        self._processes = multiprocessing.get_context("forkserver")
        self._processes.set_forkserver_preload(["aiohttp", "grpc.aio", "tests.interop.processes"])
        self.all: list[Instance] = []

    async def start_one(self) -> None:
        number = len(self.all)
        slot = number % SLOTS
        if number >= SLOTS:
            await asyncio.to_thread(self.all[number - SLOTS].process.join)
        name = str(number)
        process = self._processes.Process(target=self._serve, args=(PORT + slot, name))
        process.start()
        self.all.append(Instance(name, process))
        await asyncio.to_thread(
            self._agent.register,
            Name="web",
            ID=f"web-{slot}",
            Address=ADDRESS,
            Port=PORT + slot,
            Check={"TCP": f"{ADDRESS}:{PORT + slot}", "Interval": "1s"},
        )

    async def end_one(self, number: int) -> None:
        instance = self.all[number]
        if number % KILLED_EACH != KILLED_EACH - 1:
            path = f"/v1/agent/service/deregister/web-{number % SLOTS}"
            await asyncio.to_thread(self._agent.http, path, method="PUT")
            instance.left_at = time.monotonic()
            await asyncio.sleep(DRAIN_S)
        instance.process.kill()
        await asyncio.to_thread(instance.process.join)
        instance.ended_at = time.monotonic()


# -- load balancers


@asynccontextmanager
async def via_haproxy(directory: Path) -> AsyncIterator[SendRequest]:
    source, file = directory / "haproxy.cfg.j2", directory / "haproxy.cfg"
    text = TEMPLATE.read_text().replace("127.0.0.2", ADDRESS).replace("/tmp", str(directory))
    source.write_text(text)
    command = [sys.executable, "-m", "svcmesh_cli", "template", f"-http-addr={ADDRESS}:8500"]
    command += [f"-template={source}:{file}"]
    await asyncio.to_thread(subprocess.run, [*command, "-once"], check=True)
    haproxy = Child(["haproxy", "-db", "-f", str(file)], directory / "haproxy.log")
    keeper = Child([*command, f"-haproxy={directory}/haproxy.sock"], directory / "template.log")
    timeout = aiohttp.ClientTimeout(TIMEOUT_S)
    with killed_on_exit(haproxy, keeper):
        async with aiohttp.ClientSession(timeout=timeout, raise_for_status=True) as http:

            async def ask() -> bytes:
                # Use POST: the client would retry a failed GET, which hides the failure.
                async with http.post(f"http://{ADDRESS}:8080/") as answer:
                    return await answer.read()

            yield ask


@asynccontextmanager
async def via_grpc(directory: Path) -> AsyncIterator[SendRequest]:
    bootstrap = directory / "bootstrap.json"
    bootstrap.write_text(snippet("gRPC", ADDRESS))
    os.environ["GRPC_XDS_BOOTSTRAP"] = str(bootstrap)
    async with grpc.aio.insecure_channel("xds:///web") as channel:
        call = channel.unary_unary("/bench/Name")
        yield lambda: call(b"", timeout=TIMEOUT_S)


BALANCERS = {"haproxy": (via_haproxy, serve_http), "grpc": (via_grpc, serve_grpc)}


# -- measurement


class Failure(Struct):
    began_at: float
    ended_at: float
    why: str


async def load(send: SendRequest, instances: Instances, seconds: int) -> list[Failure]:
    """Send requests at a fixed rate without waiting for responses, and return the failures."""
    failures: list[Failure] = []
    late_s = 0.0

    async def request() -> None:
        began_at = time.monotonic()
        try:
            name = await send()
        except ERRORS as error:
            failures.append(Failure(began_at, time.monotonic(), str(error) or repr(error)))
        else:
            instance = instances.all[int(name)]
            instance.last_request_at = max(instance.last_request_at, began_at)

    start_at = time.monotonic()
    async with asyncio.TaskGroup() as requests:
        for number in range(seconds * REQUESTS_PER_S):
            due_at = start_at + number / REQUESTS_PER_S
            await asyncio.sleep(due_at - time.monotonic())
            late_s = max(late_s, time.monotonic() - due_at)
            requests.create_task(request())
    print(f"{seconds * REQUESTS_PER_S} requests, sent at most {1e3 * late_s:.0f} ms late")
    return failures


def report(failures: list[Failure], instances: list[Instance]) -> None:
    left = [one for one in instances if one.left_at]
    on_s = sorted(one.last_request_at - one.left_at for one in left)
    print(f"{len(left)} instances deregistered; the last request to each began")
    print(f"  {1e3 * on_s[len(on_s) // 2]:.0f} ms later (median), at most {1e3 * on_s[-1]:.0f} ms")
    killed = [one.ended_at for one in instances if one.ended_at and not one.left_at]
    in_flight = [
        one for one in failures if any(one.began_at <= at <= one.ended_at + 0.1 for at in killed)
    ]
    print(f"{len(killed)} instances killed; {len(in_flight)} in-flight requests failed")
    others = [one for one in failures if one not in in_flight]
    print(f"{len(others)} other requests failed")
    for one in others[:20]:
        last = max((at for at in killed if at < one.began_at), default=0.0)
        print(
            f"  {one.began_at - last:.3f} s after the last kill, for "
            f"{one.ended_at - one.began_at:.3f} s: {one.why}"
        )


async def wait_for_all(send: SendRequest) -> None:
    """Wait until every instance has served a request."""
    answered: set[bytes] = set()
    async with asyncio.timeout(60):
        while len(answered) < RUNNING:
            try:
                answered.add(await send())
            except ERRORS:
                await asyncio.sleep(0.1)


async def run(way: str, seconds: int, folder: Path) -> None:
    reach, serve = BALANCERS[way]
    agent = Svcmesh("n1", ADDRESS, folder, "-server", "-bootstrap", "-grpc-port=8502")
    async with AsyncExitStack() as stack:
        stack.enter_context(killed_on_exit(agent))
        agent.wait_until_up()
        instances = Instances(agent, serve)
        stack.callback(lambda: [one.process.kill() for one in instances.all])
        for _ in range(RUNNING):
            await instances.start_one()
        await asyncio.sleep(3)
        ask = await stack.enter_async_context(reach(folder))
        await wait_for_all(ask)
        async with asyncio.TaskGroup() as tasks:
            requests = tasks.create_task(load(ask, instances, seconds))
            for number in range(seconds - int(DRAIN_S) - 1):
                await asyncio.sleep(1)
                await instances.start_one()
                tasks.create_task(instances.end_one(number))
        report(requests.result(), instances.all)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("way", choices=BALANCERS)
    parser.add_argument("--seconds", type=int, default=120)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(run(options.way, options.seconds, Path(folder)))


if __name__ == "__main__":
    main()
