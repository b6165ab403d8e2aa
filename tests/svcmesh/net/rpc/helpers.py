"""Small helpers that several test modules use."""

import asyncio

SERVER = ("server", 8300)
MB = 1_000_000


def now() -> float:
    return asyncio.get_running_loop().time()
