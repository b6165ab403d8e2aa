"""Carries out an attempt: asks `attempt.py` what is next, and does it."""

import asyncio
from typing import Final, Protocol

from svcmesh.errors import SvcmeshError
from svcmesh.store.cutover.attempt import BACK, THERE, Attempt, Step
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state.cutover_component import CutoverPhase

LOOK_S: Final = 0.02
"""Between two looks while there is nothing to do."""
RETRY_S: Final = 0.1
"""After a proposal has failed."""


class Log(Protocol):
    """That of our servers, as their leader sees it."""

    def said(self) -> CutoverState:
        """Whose store counts, by the log.

        Raises:
            NoLeaderError: We do not lead, or do not know any more that we do.
        """

    async def say(self, phase: CutoverPhase, *, seen: CutoverState) -> None:
        """Have another phase follow a word.

        Raises:
            SvcmeshError: It was refused, or nobody knows what came of it: see `said`.
        """


class Stores(Protocol):
    """The old one, and the one that takes its place."""

    async def close(self) -> None:
        """Return when the old one takes no writes any more.

        Raises:
            SvcmeshError: It still does.
        """

    async def read_last(self) -> None:
        """Bring the new store what has changed since it was read.

        Raises:
            SvcmeshError: Not all of it could be read.
        """

    async def take_over(self, *, seen: CutoverState) -> None:
        """Have the new store count, with all that was read of the old one; raises as `Log.say`."""


async def carry_out(attempt: Attempt, log: Log, stores: Stores) -> bool:
    """Go on until it has succeeded, or the old store counts again; which.

    Raises:
        NoLeaderError: We lead no more; who does gives it up.
    """
    time = asyncio.get_running_loop().time
    while True:
        said = log.said()
        step = attempt.next_step(said, now=time())
        try:
            # Who waits for ever would keep all requests waiting.
            async with asyncio.timeout(attempt.patience_s):
                match step:
                    case Step.DONE:
                        return said.phase is attempt.way.new
                    case Step.WAIT:
                        await asyncio.sleep(LOOK_S)
                    case Step.HOLD:
                        await log.say(attempt.way.held, seen=said)
                    case Step.CLOSE:
                        await stores.close()
                        attempt.note_closed(now=time())
                    case Step.READ:
                        await stores.read_last()
                        attempt.note_read(now=time())
                    case Step.SWITCH:
                        await stores.take_over(seen=said)
                    case Step.GIVE_UP:
                        await log.say(attempt.way.old, seen=said)
        except NoLeaderError:
            raise
        except TimeoutError:
            attempt.fail_late(step)
        except SvcmeshError as error:
            attempt.fail(str(error))
            await asyncio.sleep(RETRY_S)


async def give_up_others(log: Log, own: "asyncio.Event") -> None:
    """As the leader, end what another one has begun; `own` is set while an attempt of ours runs.

    Runs until cancelled, on every server.
    """
    old = {way.held: way.old for way in (THERE, BACK)}
    while True:
        try:
            said = log.said()
            if said.phase in old and not own.is_set():
                await log.say(old[said.phase], seen=said)
        except SvcmeshError:
            pass  # another leads, or will look again
        await asyncio.sleep(RETRY_S)
