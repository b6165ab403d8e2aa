"""The agent's own watches: a command or a request for every new result, as Consul runs them."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.lib.loop.tasks import BackgroundTasks, end_all
from svcmesh.lib.loop.threads import imported
from svcmesh.services.definitions.watches import WatchDefinition

GAP_S: Final = 0.05
"""Between the starts of watches: each of them runs its command at once."""


class Watches:
    """Runs the configuration's watches."""

    def __init__(self) -> None:
        self._running: dict[WatchDefinition, asyncio.Task[None]] = {}
        self._handlers = BackgroundTasks()
        """They go on when their watch is ended by a reload: one may have asked for that itself."""
        self._failed: dict[WatchDefinition, str] = {}

    def run(self, config: AgentConfig) -> None:
        """Run them from now on, in place of those so far.

        Differs from Consul, where a reload lets every handler run again: nothing has changed for
        those whose watches are the same.
        """
        for watch in self._running.keys() - set(config.watches):
            self._running.pop(watch).cancel()
            self._failed.pop(watch, None)
        new = [watch for watch in dict.fromkeys(config.watches) if watch not in self._running]
        for number, watch in enumerate(new):
            note = partial(self._note, watch)
            work = _follow(watch, config, self._handlers, note, after_s=number * GAP_S)
            self._running[watch] = asyncio.create_task(work)

    @property
    def failures(self) -> dict[str, str]:
        """Those that fail now, and why."""
        return {
            f"watches, number {number} (type={watch.type})": self._failed[watch]
            for number, watch in enumerate(self._running, 1)
            if watch in self._failed
        }

    def _note(self, watch: WatchDefinition, why: str = "") -> None:
        if why and watch in self._running:
            self._failed[watch] = why
        else:
            self._failed.pop(watch, None)

    async def close(self) -> None:
        """End them, and the commands that they have started."""
        await end_all(self._running.values())
        await self._handlers.end()


async def _follow(
    watch: WatchDefinition,
    config: AgentConfig,
    handlers: BackgroundTasks,
    note: Callable[..., None],
    *,
    after_s: float,
) -> None:
    # Most agents have no watches, and loading the client for them takes half a second.
    watch_loop = await imported("svcmesh.agent.watch_loop")
    await asyncio.sleep(after_s)
    await watch_loop.follow(watch, config, handlers, note)
