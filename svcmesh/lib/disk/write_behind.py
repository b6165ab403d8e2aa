"""Best-effort persistence of a file in the data directory, with retries in the background."""

import asyncio
import logging
from typing import Final

from svcmesh.errors import StorageError
from svcmesh.lib.disk.group_commit import GroupCommitter

logger = logging.getLogger("agent")

RETRY_INTERVAL_S: Final = 60.0
"""The delay before a failed write is retried."""


class WriteBehindFile:
    """A data directory file whose failed writes are retried until new content replaces them.

    Retries also stop after a successful write.
    """

    def __init__(self, disk: GroupCommitter, name: str) -> None:
        """`name` is the file's path relative to the data directory."""
        self._disk, self._name = disk, name
        self._version = 0
        """The number of calls to `save`. Only the latest content is retried."""
        self._retry_task: asyncio.Task[None] | None = None

    async def save(self, content: bytes | None) -> None:
        """Write `content` to the file, or delete the file if `content` is None.

        Return after the first attempt. A failure is logged and retried in the background.
        """
        self._version += 1
        await self._write(content, self._version)

    async def _write(self, content: bytes | None, version: int) -> None:
        try:
            await self._disk.commit({self._name: content})
        except StorageError as error:
            if version == self._version:
                logger.warning("failed to save %s, will retry: %s", self._name, error)
                self._retry_task = asyncio.create_task(self._write_later(content, version))

    async def _write_later(self, content: bytes | None, version: int) -> None:
        await asyncio.sleep(RETRY_INTERVAL_S)
        if version == self._version:
            await self._write(content, version)
