"""A state on its way into the log, in pieces, beside the one that is in force."""

from asyncio import ensure_future, gather
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final
from uuid import uuid4

from svcmesh.lib.loop.threads import in_thread
from svcmesh.store.state import CommandKind

PIECE_BYTES: Final = 64 * 1024
"""In one entry of the log: every server works on it at once."""
PIECES: Final = 15
"""That go into the log together: one after the other each would wait for all disks. They travel in
one batch, which keeps their order (`batches.py`)."""

Write = Callable[[CommandKind, list[object]], Awaitable[Any]]


class SnapshotRestore:
    """`begin`, and then all of the state; whoever has it in force names it by `id`."""

    def __init__(self, write: Write) -> None:
        """`write` has a command applied."""
        self._write = write
        self.id = str(uuid4())

    async def begin(self) -> None:
        """Drop what others have begun; raises what `write` does."""
        await self._write(CommandKind.RESTORE_BEGIN, [self.id])

    async def add(self, parts: Iterable[bytes]) -> None:
        """Add to it, reading on a thread; raises what `write` and the reading do."""
        read = partial(_next, iter(parts))
        following = ensure_future(in_thread(read))
        try:
            while together := await following:
                # Read while these are written.
                following = ensure_future(in_thread(read))
                writes = (self._write(CommandKind.RESTORE_PART, [self.id, one]) for one in together)
                for outcome in await gather(*writes, return_exceptions=True):
                    if isinstance(outcome, BaseException):
                        raise outcome
        finally:
            # Whoever begins anew reads from the same file.
            await gather(following, return_exceptions=True)


def _next(pieces: Iterator[bytes]) -> list[bytes]:
    return list(islice(pieces, PIECES))
