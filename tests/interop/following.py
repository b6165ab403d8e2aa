"""A shared scenario that checks whether a client or load balancer tracks a service's instances.

The scenario adds a second instance, grows to 101, adds an IPv6 instance, restarts the agent, and
then deregisters most instances. This module also provides the backend web servers.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from queue import SimpleQueue
from threading import Thread
from typing import NamedTuple

from tests.interop.processes import PATIENCE_S, Svcmesh, wait_until
from tests.support.networks import has_ipv6

MANY = 101


class Instance(NamedTuple):
    """A service instance. `answer` is the number that identifies it in responses."""

    address: str
    port: int
    answer: int


Call = Callable[[int], set[int]]
"""Sends that many requests through the program and returns the responses, with -1 for failures."""


async def _answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError, EOFError):  # TCP health checks close without a request
        await reader.readuntil(b"\r\n\r\n")
        port = b"%d" % writer.get_extra_info("sockname")[1]
        head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
        writer.write(head % len(port) + port)
    writer.close()


@contextmanager
def web_servers(address: str) -> Iterator[list[Instance]]:
    """Run `MANY` web servers that respond with their port, plus one on ::1 if IPv6 works."""
    found = SimpleQueue[tuple[list[Instance], Callable[[], object]]]()

    async def serve() -> None:
        loop, is_over, instances = asyncio.get_running_loop(), asyncio.Event(), []
        async with AsyncExitStack() as servers:
            for host in [address] * MANY + ["::1"] * has_ipv6():
                server = await asyncio.start_server(_answer, host, 0)
                await servers.enter_async_context(server)
                port = server.sockets[0].getsockname()[1]
                instances.append(Instance(host, port, port))
            found.put((instances, lambda: loop.call_soon_threadsafe(is_over.set)))
            await is_over.wait()

    thread = Thread(target=asyncio.run, args=(serve(),))
    thread.start()
    instances, end = found.get()
    try:
        yield instances
    finally:
        end()
        thread.join()


def call_web(address: str, count: int) -> set[int]:
    """Send requests to the load balancer on port 8080. Return the responses; -1 is a failure."""
    front, answers = HTTPConnection(address, 8080, timeout=PATIENCE_S), set[int]()
    try:
        for _ in range(count):
            front.request("GET", "/")
            answer = front.getresponse()
            text = answer.read()
            answers.add(int(text) if answer.status == 200 else -1)
    except OSError, HTTPException:
        return {-1}
    finally:
        front.close()
    return answers


def assert_tracks_instances(
    agent: Svcmesh,
    instances: Sequence[Instance],
    call: Call,
    program_output: Callable[[], str],
    *,
    has_reloaded: Callable[[], bool] = lambda: True,
    **definition: object,
) -> None:
    """Run the scenario, and fail unless `call` reaches exactly the registered instances.

    `program_output` returns the program's log for failure messages. `has_reloaded` returns False
    while the program may still handle requests with an earlier configuration. `definition` holds
    additional fields of the service registration.
    """
    registered: dict[str, int] = {}
    reached: set[int] = set()

    def register(count: int) -> None:
        for number, instance in enumerate(instances[len(registered) : count], len(registered)):
            agent.register(
                Name="web",
                ID=f"web-{number}",
                Address=instance.address,
                Port=instance.port,
                **definition,
            )
            registered[f"web-{number}"] = instance.answer

    def reaches_all() -> bool:
        """Return True if requests reach all registered instances and no others."""
        nonlocal reached
        reached = call(2 * len(registered))
        return reached == {*registered.values()}

    def difference() -> str:
        wanted = {*registered.values()}
        return f"missing {wanted - reached}, extra {reached - wanted}\n" + (
            f"{program_output()}\n{agent.output()}"
        )

    for count in (1, 2, MANY, len(instances)):
        register(count)
        wait_until(reaches_all, what=lambda: f"{len(registered)} instances: {difference()}")
    wait_until(has_reloaded, what=program_output)

    agent.terminate()
    assert reaches_all(), f"without the agent: {difference()}"
    agent.begin()
    while not agent.statuses():
        assert reaches_all(), f"while the agent starts: {difference()}"
    for _ in range(3):
        assert reaches_all(), f"when the agent is back: {difference()}"

    for service_id in [*registered][1:-1]:
        agent.http(f"/v1/agent/service/deregister/{service_id}", method="PUT")
        del registered[service_id]
    wait_until(reaches_all, what=lambda: f"after deregistration: {difference()}")
