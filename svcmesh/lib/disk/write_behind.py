"""A file of the data directory that follows what its owner knows, and for which nobody waits."""

import asyncio
import logging
from typing import Final

from svcmesh.errors import StorageError
from svcmesh.lib.disk.group_commit import GroupCommitter

logger = logging.getLogger("agent")

AGAIN_S: Final = 60.0
"""After the disk has refused."""


class WriteBehindFile:
    """Written until the disk takes it, or there is something later to write."""

    def __init__(self, disk: GroupCommitter, name: str) -> None:
        """`name` is below the data directory."""
        self._disk, self._name = disk, name
        self._count = 0
        """How often something was given to `keep`: the latest counts."""
        self._trying_again: asyncio.Task[None] | None = None

    async def keep(self, content: bytes | None) -> None:
        """Have this in the file, or with None no file; done when it is, or was refused once."""
        self._count += 1
        await self._write(content, self._count)

    async def _write(self, content: bytes | None, number: int) -> None:
        try:
            await self._disk.commit({self._name: content})
        except StorageError as error:
            if number == self._count:
                logger.warning("%s is not kept yet: %s", self._name, error)
                self._trying_again = asyncio.create_task(self._write_later(content, number))

    async def _write_later(self, content: bytes | None, number: int) -> None:
        await asyncio.sleep(AGAIN_S)
        if number == self._count:
            await self._write(content, number)
