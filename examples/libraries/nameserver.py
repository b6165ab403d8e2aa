"""Answer DNS queries for one node and its service. Usage: nameserver.py PORT"""

import asyncio
import contextlib
import sys

from dnsserver import DnsConfig, DnsServer, MemoryDirectory


async def main(port: str) -> None:
    directory = MemoryDirectory()
    directory.add_node("app-1", "192.0.2.1")
    directory.add_service("web", node="app-1", port=8080, tags=["v2"])
    async with DnsServer(directory, DnsConfig(domain="example.")) as server:
        await server.start([("127.0.0.1", int(port))])
        print("listening on port", server.addresses[0][1], flush=True)
        await asyncio.Event().wait()


with contextlib.suppress(KeyboardInterrupt):
    sys.exit(asyncio.run(main(sys.argv[1])) if len(sys.argv) == 2 else __doc__)
