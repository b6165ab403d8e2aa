"""Measure a server's CPU time for the first read of a key, and for waking a key's watchers.

    python -m bench.store.kv_watchers --bin .venv/bin/svcmesh --bin consul

No cached response helps with either. Values have 100 bytes. Each watcher has its own connection,
and each write waits until all watchers have received it.
"""

import argparse
import asyncio

import aiohttp

from bench.lib.agents import Agent, Program, running, wait_for

KEYS, CONNECTIONS = 4000, 16
WATCHERS, WRITES = 100, 50


async def measure(server: Agent) -> str:
    url = f"http://{server.address}:8500/v1/kv/"
    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(url, connector=connector, raise_for_status=True) as http:

        async def send(method: str, target: str, value: int = 0) -> str:
            """Return the response's index, or "" for a write."""
            body = b"%100d" % value if method == "PUT" else None
            async with http.request(method, target, data=body) as response:
                await response.read()
                return response.headers.get("X-Consul-Index", "")

        async def send_for_all_keys(method: str) -> None:
            for first in range(0, KEYS, CONNECTIONS):
                await asyncio.gather(*(send(method, f"k{first + n}") for n in range(CONNECTIONS)))

        await send_for_all_keys("PUT")
        before_s = server.cpu_s()
        await send_for_all_keys("GET")
        read_us = 1e6 * (server.cpu_s() - before_s) / KEYS

        index, before_s = await send("GET", "k0"), server.cpu_s()
        for value in range(1, WRITES + 1):
            watching = asyncio.gather(*(send("GET", f"k0?index={index}") for _ in range(WATCHERS)))
            await asyncio.sleep(0.05)  # Lets the queries block.
            await send("PUT", "k0", value)
            index, *_ = await watching
        event_us = 1e6 * (server.cpu_s() - before_s) / (WATCHERS * WRITES)
    return f"first read {read_us:.0f} us; {event_us:.0f} us for each of {WATCHERS} watchers"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", action="append", required=True)
    for command in parser.parse_args().bin:
        with running(1, Program(command)) as (server,):
            wait_for(lambda server: server.http("/v1/kv/ready", "PUT", 1), server)
            print(f"{command}: {asyncio.run(measure(server))}", flush=True)


if __name__ == "__main__":
    main()
