"""Saves the changes that can withdraw traffic: maintenance, deregistration and TTL updates.

They take effect before they are saved, because a failing disk is a common reason for them.
"""

import asyncio
import logging
from contextlib import suppress

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import FileChanges
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.backoff import retry_delays_s
from svcmesh.lib.loop.tasks import cancel_and_wait

logger = logging.getLogger("agent.services")


class WithdrawalSaver:
    """Writes changes that are already in effect, and retries until the disk accepts them."""

    def __init__(self, committer: GroupCommitter) -> None:
        self._committer = committer
        self._retrying: asyncio.Task[None] | None = None

    async def save(self, plan: FileChanges) -> None:
        """Write `plan` durably.

        Raises:
            StorageError: The write failed, and will be retried.
        """
        try:
            await self._committer.submit(plan, keeps_on_failure=True)
        except StorageError as error:
            if self._retrying is None or self._retrying.done():
                logger.error("%s; a restart would undo changes to services or checks", error)
                self._retrying = asyncio.create_task(self._retry())
            raise StorageError(
                "the change is in effect but was not saved, so a restart would undo it; "
                f"the agent keeps trying to save it: {error}"
            ) from error

    async def confirm(self, plan: FileChanges) -> None:
        """Save an earlier change to the files of `plan` if that failed, for a repeated request.

        Raises:
            StorageError: The change is still not saved.
        """
        if any(name in self._committer.unsaved for name in plan):
            await self.save({})

    async def close(self) -> None:
        """Stop retrying."""
        await cancel_and_wait(filter(None, [self._retrying]))

    async def _retry(self) -> None:
        delays_s = retry_delays_s()
        while self._committer.unsaved:
            await asyncio.sleep(next(delays_s))
            with suppress(StorageError):
                await self._committer.commit({})
        logger.info("all changes to services and checks are saved")
