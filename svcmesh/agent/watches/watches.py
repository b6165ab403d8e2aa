"""Runs the configured watches, which invoke a command or HTTP handler on each new result."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.lib.loop.tasks import BackgroundTasks, cancel_and_wait
from svcmesh.lib.loop.threads import import_in_thread
from svcmesh.services.definitions.watches import WatchDefinition

GAP_S: Final = 0.05
"""Delay between starting watches, because each one invokes its handler immediately."""


class Watches:
    """Runs the configuration's watches."""

    def __init__(self) -> None:
        self._configured: tuple[WatchDefinition, ...] = ()
        self._running: dict[WatchDefinition, asyncio.Task[None]] = {}
        self._handlers = BackgroundTasks()
        """Running handlers. They outlive a reload, which a handler itself may have triggered."""
        self._failed: dict[WatchDefinition, str] = {}

    def run(self, config: AgentConfig) -> None:
        """Start the watches in `config`, and stop those that are no longer configured.

        Differs from Consul, where a reload invokes every handler again: unchanged watches keep
        running.
        """
        self._configured = config.watches
        for watch in self._running.keys() - set(config.watches):
            self._running.pop(watch).cancel()
            self._failed.pop(watch, None)
        new = [watch for watch in dict.fromkeys(config.watches) if watch not in self._running]
        for number, watch in enumerate(new):
            report_failure = partial(self._set_failure, watch)
            work = _run_watch(watch, config, self._handlers, report_failure, after_s=number * GAP_S)
            self._running[watch] = asyncio.create_task(work)

    @property
    def failures(self) -> dict[str, str]:
        """The watches that are currently failing, each with its error."""
        return {
            f"watches, number {number} (type={watch.type})": self._failed[watch]
            for number, watch in enumerate(self._configured, 1)
            if watch in self._failed
        }

    def _set_failure(self, watch: WatchDefinition, reason: str = "") -> None:
        if reason and watch in self._running:
            self._failed[watch] = reason
        else:
            self._failed.pop(watch, None)

    def stop_queries(self) -> None:
        """Stop querying the HTTP API, which is about to stop serving. Running handlers continue."""
        for task in self._running.values():
            task.cancel()

    async def close(self) -> None:
        """Stop all watches and their running handlers."""
        await cancel_and_wait(self._running.values())
        await self._handlers.cancel_all()


async def _run_watch(
    watch: WatchDefinition,
    config: AgentConfig,
    handlers: BackgroundTasks,
    report_failure: Callable[..., None],
    *,
    after_s: float,
) -> None:
    # Most agents have no watches, and loading the client for them takes half a second.
    watch_loop = await import_in_thread("svcmesh.agent.watches.watch_loop")
    await asyncio.sleep(after_s)
    await watch_loop.run_watch(watch, config, handlers, report_failure)
