"""Helpers that run probes against small servers on loopback."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.checks import CheckDefinition, Probe
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.kind import ProbeResult
from tests.support.listeners import close_listener

Answer = Callable[[bytes], bytes]


def run(scenario: Coroutine[Any, Any, None]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60):
            await scenario
            # Wait for the servers' tasks to finish too.
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(main())


async def probe(
    source: Probe, *, timeout_s: float = 5.0, output_bytes_max: int = 4096
) -> ProbeResult:
    dialer = Dialer()
    try:
        definition = CheckDefinition(id="c", name="c", source=source, timeout_s=timeout_s)
        return await run_probe(definition, dialer, output_bytes_max=output_bytes_max)
    finally:
        dialer.close()


@asynccontextmanager
async def serving(
    answer: Answer, *, tls: ssl.SSLContext | None = None, until: bytes = b"\r\n\r\n"
) -> AsyncIterator[int]:
    """Run a server that reads a request up to `until`, responds, and closes the connection."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = await reader.readuntil(until)
            writer.write(answer(request))
            await writer.drain()
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        await close_listener(server)


def http(status: str, body: bytes = b"", *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(lines).encode() + body
