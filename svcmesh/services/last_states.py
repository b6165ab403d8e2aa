"""What checks said last, kept for the time after a restart.

A report that changes a TTL check is written at once. One that only renews it, and new states of
other checks, are written a moment later.
"""

import asyncio
import logging
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import Plan
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.files import SYSTEM_FILE, read_limited
from svcmesh.lib.loop.backoff import RETRY_S_MAX
from svcmesh.services.checks.table import CheckTable
from svcmesh.services.definitions.checks import Maintenance, Ttl
from svcmesh.services.persistence import LastState, last_state_plan

logger = logging.getLogger("agent.checks")

RESTART_S: Final = 15.0
"""So long after our end the last state of a check that we run still counts. A host that was started
anew takes longer, and what was well on it may not run yet. If we were killed, nobody knows for how
long we were away: the state counts, and the check is run soon."""

SAVE_PAUSE_S: Final = 2.0
"""How much later a report is on disk that only renews its check."""

SAVED_AT_ONCE: Final = 250
"""States that are written out together: a thousand would hold up the event loop for 20 ms."""

BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


class LastStateKeeper:
    """Writes the states of the checks in a table."""

    def __init__(self, committer: GroupCommitter, table: CheckTable) -> None:
        self._committer, self._table = committer, table
        self._boot = boot_id()
        """Written with the states as long as we have not ended in order."""
        self._loop = asyncio.get_running_loop()
        self._renewed: dict[str, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._saving: asyncio.Task[None] | None = None
        self._is_closed = False

    async def close(self) -> None:
        """Write what all checks said last: no more comes of them."""
        self._boot, self._is_closed = "", True
        self._renewed = dict.fromkeys(self._table)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._saving is not None:
            await self._saving
        await self._save_renewed()

    def still_holds(self, state: LastState, *, now_utc: float) -> bool:
        """Whether a state of an earlier run counts."""
        return state.expires_utc > now_utc or bool(state.boot and state.boot == self._boot)

    def save_soon(self, check_id: str) -> None:
        """Let the state be on disk within about `SAVE_PAUSE_S`."""
        self._renewed[check_id] = None
        if self._timer is None:
            self._timer = self._loop.call_later(SAVE_PAUSE_S, self._on_timer)

    async def save(self, check_id: str) -> None:
        """Make the state durable.

        Raises:
            StorageError: The disk refused.
        """
        self._renewed.pop(check_id, None)
        await self._committer.commit(self._plan([check_id]))

    def _on_timer(self) -> None:
        self._timer = None
        self._saving = self._loop.create_task(self._save_renewed())

    async def _save_renewed(self) -> None:
        renewed, self._renewed = [*self._renewed], {}
        try:
            for at in range(0, len(renewed), SAVED_AT_ONCE):
                await self._committer.commit(self._plan(renewed[at : at + SAVED_AT_ONCE]))
        except StorageError as error:
            logger.error("%s", error)
            self._renewed |= dict.fromkeys(renewed)
            if self._timer is None and not self._is_closed:
                self._timer = self._loop.call_later(RETRY_S_MAX, self._on_timer)

    def _plan(self, check_ids: Iterable[str]) -> Plan:
        plan: Plan = {}
        for check_id in check_ids:
            # A check that is gone meanwhile was forgotten with its definition.
            if (state := self._state(check_id)) is not None:
                plan |= last_state_plan(check_id, state)
        return plan

    def _state(self, check_id: str) -> LastState | None:
        """What is kept of a check now; None: nothing."""
        if check_id not in self._table:
            return None
        state = self._table[check_id]
        match state.definition.source:
            case Ttl(ttl_s):
                # Nobody can report while we are restarted.
                holds_s, boot = max(ttl_s, RESTART_S), ""
            case Maintenance():
                return None
            case _:
                # Until it is run again: a restart of the agent changes nothing for the service.
                holds_s, boot = RESTART_S, self._boot
        return LastState(check_id, state.status, state.output, time.time() + holds_s, boot)


def boot_id() -> str:
    """Name the time since this host was started; empty where nobody knows."""
    try:
        return read_limited(BOOT_ID, SYSTEM_FILE).decode().strip()
    except OSError:
        return ""
