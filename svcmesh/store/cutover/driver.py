"""Runs a store cutover attempt by executing the steps that `attempt.py` chooses."""

import asyncio
from typing import Final, Protocol

from svcmesh.errors import SvcmeshError
from svcmesh.store.cutover.attempt import TO_CONSUL, TO_SVCMESH, Attempt, Step
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state.cutover_component import CutoverPhase

POLL_INTERVAL_S: Final = 0.02
"""Polling interval while waiting for agents to pause."""
RETRY_S: Final = 0.1
"""Delay after a failed step, and the interval between checks for abandoned attempts."""


class Log(Protocol):
    """The leader's access to the cutover state in the svcmesh Raft log."""

    def committed_state(self) -> CutoverState:
        """Return the current cutover state.

        Raises:
            NoLeaderError: This server is not the leader or cannot confirm that it still is.
        """

    async def commit_phase(self, phase: CutoverPhase, *, seen: CutoverState) -> None:
        """Propose `phase` as the next cutover phase, provided that the state is still `seen`.

        Raises:
            SvcmeshError: The change was rejected or its outcome is unknown. Read the state again.
        """


class Stores(Protocol):
    """The operations of a cutover or rollback on the old store and its replacement."""

    async def close(self) -> None:
        """Make the old store stop accepting writes, and wait until it has.

        Raises:
            SvcmeshError: The old store may still accept writes.
        """

    async def read_last(self) -> None:
        """Transfer the changes that the old store received since it was last read.

        Raises:
            SvcmeshError: Some changes could not be read.
        """

    async def take_over(self, *, seen: CutoverState) -> None:
        """Make the new store authoritative, with the data read from the old store.

        Raises:
            SvcmeshError: The change was rejected or its outcome is unknown.
        """


async def run_attempt(attempt: Attempt, log: Log, stores: Stores) -> bool:
    """Run a cutover attempt. Return True if it succeeded, or False if it was aborted.

    Raises:
        NoLeaderError: This server lost leadership. The next leader aborts the attempt.
    """
    time = asyncio.get_running_loop().time
    while True:
        state = log.committed_state()
        step = attempt.next_step(state, now=time())
        try:
            # A step that hangs would leave all requests paused.
            async with asyncio.timeout(attempt.timeout_s):
                match step:
                    case Step.DONE:
                        return state.phase is attempt.direction.new
                    case Step.WAIT:
                        await asyncio.sleep(POLL_INTERVAL_S)
                    case Step.HOLD:
                        await log.commit_phase(attempt.direction.held, seen=state)
                    case Step.CLOSE:
                        await stores.close()
                        attempt.record_closed(now=time())
                    case Step.READ:
                        await stores.read_last()
                        attempt.record_read(now=time())
                    case Step.SWITCH:
                        await stores.take_over(seen=state)
                    case Step.GIVE_UP:
                        await log.commit_phase(attempt.direction.old, seen=state)
        except NoLeaderError:
            raise
        except TimeoutError:
            attempt.fail_late(step)
        except SvcmeshError as error:
            attempt.fail(str(error))
            await asyncio.sleep(RETRY_S)


async def abort_abandoned_attempts(log: Log, own: asyncio.Event) -> None:
    """Abort cutover attempts left by previous leaders whenever this server is the leader.

    This runs on every server until cancelled. `own` is set while a local attempt is running.
    """
    old = {way.held: way.old for way in (TO_SVCMESH, TO_CONSUL)}
    while True:
        try:
            state = log.committed_state()
            if state.phase in old and not own.is_set():
                await log.commit_phase(old[state.phase], seen=state)
        except SvcmeshError:
            pass  # not the leader, or the next iteration retries
        await asyncio.sleep(RETRY_S)
