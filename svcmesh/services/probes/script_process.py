"""Runs the command of a script check, so that runs that time out do not accumulate.

Such a run is killed with all the processes that can be traced to it. That misses daemons and the
processes of other users, so the next run also waits until nothing holds the old output open.
"""

import asyncio
import os
from asyncio.subprocess import DEVNULL
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import BinaryIO, Final

from svcmesh.lib.loop.children import KILL_WAIT_S, managed_child, read_tail, require_children
from svcmesh.lib.loop.threads import ThreadLimitError, in_thread
from svcmesh.lib.process_groups import kill_session
from svcmesh.services.probes.kind import Probe, ProbeContext, Texts
from svcmesh.services.probes.unfinished import UnfinishedCommands

DISCARD_BYTES: Final = 256 * 1024
DISCARD_PAUSE_S: Final = 0.05
"""Keeps a leftover process that prints endlessly from using up the agent's CPU time."""


async def run_script(probe: Probe, args: Texts, context: ProbeContext) -> tuple[int, int]:
    """Run a command, and return its exit code and the size of its output in bytes.

    The end of the output is in `context.partial_output`.

    Raises:
        OSError, ValueError: The command cannot be started.
    """
    require_children()
    commands, tail = context.dialer.commands, context.partial_output
    await commands.wait_for(probe, tail)
    async with (
        _output_pipe(probe, commands) as (reader, writer),
        managed_child(args, stdin=DEVNULL, stdout=writer, stderr=writer) as process,
    ):
        writer.close()
        try:
            total_bytes = await read_tail(reader, tail, context.output_bytes_max)
            return await process.wait(), total_bytes
        except asyncio.CancelledError:
            # Without a thread, or if `/proc` blocks, `managed_child` still kills the group.
            with suppress(ThreadLimitError, TimeoutError):
                await asyncio.wait_for(in_thread(partial(kill_session, process.pid)), KILL_WAIT_S)
            raise


@asynccontextmanager
async def _output_pipe(
    probe: Probe, commands: UnfinishedCommands
) -> AsyncIterator[tuple[asyncio.StreamReader, BinaryIO]]:
    """Yield both ends of a pipe. After a cancellation, it is in `commands` while it has writers."""
    reader = asyncio.StreamReader()
    read_end, write_end = os.pipe()
    with os.fdopen(write_end, "wb", buffering=0) as writer:
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(
            partial(asyncio.StreamReaderProtocol, reader), os.fdopen(read_end, "rb", buffering=0)
        )
        try:
            yield reader, writer
        except asyncio.CancelledError:
            discarding = asyncio.create_task(_discard(reader))
            discarding.add_done_callback(lambda _: transport.close())
            commands.add(discarding, probe)
            raise
        except Exception:
            transport.close()
            raise


async def _discard(reader: asyncio.StreamReader) -> None:
    while await reader.read(DISCARD_BYTES):  # noqa: ASYNC110 -- limits the rate
        await asyncio.sleep(DISCARD_PAUSE_S)
