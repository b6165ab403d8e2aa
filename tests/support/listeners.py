"""Closing the asyncio servers that tests use as peers."""

import asyncio


async def close_listener(server):
    """Close an asyncio server, after it has set up the connections that it has accepted.

    `close` alone would leak those that are not set up yet.
    """
    asyncio.get_running_loop().remove_reader(server.sockets[0])
    await asyncio.sleep(0)
    server.close()
