"""Lookups with the real `dig`."""

import asyncio
import re

import pytest

from tests.interop.processes import PATIENCE_S, require_program


async def run(*command: str) -> str:
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    async with asyncio.timeout(PATIENCE_S):
        output, _ = await process.communicate()
    return output.decode()


async def dig(address: tuple[str, int], *words: str) -> str:
    host, port = address
    return await run(require_program("dig"), f"@{host}", "-p", str(port), *words)


async def wait_for_dig(pattern: str, address: tuple[str, int], *words: str) -> str:
    """Repeat dig until its output matches `pattern`, and return the output."""
    output = ""
    try:
        async with asyncio.timeout(PATIENCE_S):
            while not re.search(pattern, output):
                output = await dig(address, *words)
                await asyncio.sleep(0.05)
    except TimeoutError:
        pytest.fail(f"not within {PATIENCE_S:.0f} s: {pattern} in\n{output}")
    return output
