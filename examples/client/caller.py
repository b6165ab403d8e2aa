"""Call the `hello` service once a second, with client-side load balancing.

    python examples/client/caller.py

While it runs, start and stop instances of `service.py`. If you stop the agent, calls continue with
the cached list of instances.
"""

import argparse
import asyncio
from pathlib import Path

import aiohttp

from svcmesh.client import (
    AsyncClient,
    ClientConfig,
    Instance,
    LeastPending,
    NoInstanceError,
    Picker,
)

MAX_ATTEMPTS = 3


async def call(session: aiohttp.ClientSession, picker: Picker) -> str:
    """Call one instance, and retry on a different instance if the request fails."""
    tried: list[Instance] = []
    for _ in range(MAX_ATTEMPTS):
        try:
            with picker.use(avoid=tried) as endpoint:
                tried.append(endpoint)
                async with session.get(endpoint.url("/")) as response:
                    response.raise_for_status()
                    return await response.text()
        except NoInstanceError:
            return "no instance is available"
        except (aiohttp.ClientError, TimeoutError) as error:
            print(f"  {tried[-1].authority}: {error}")
    return "all attempts failed"


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--agent", help="address of the agent's HTTP API; default 127.0.0.1:8500")
    parser.add_argument("--cache", type=Path, help="directory for the instance cache")
    parser.add_argument("--calls", type=int, default=10**9)
    options = parser.parse_args()
    config = ClientConfig(cache_dir=options.cache)
    timeout = aiohttp.ClientTimeout(total=2)
    async with (
        AsyncClient(options.agent, config=config) as client,
        client.picker("hello", LeastPending()) as picker,
        aiohttp.ClientSession(timeout=timeout) as session,
    ):
        for _ in range(options.calls):
            result = await call(session, picker)
            stale = " (stale: the agent is unreachable)" if picker.freshness.is_stale else ""
            print(result.strip() + stale, flush=True)
            await asyncio.sleep(1)


if __name__ == "__main__":
    try:
        asyncio.run(main())
    except KeyboardInterrupt:
        print("done")
