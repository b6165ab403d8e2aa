"""Waits for a server's local state to become current, or to change."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from svcmesh.store.results import ConsistencyMode
from svcmesh.store.state import RESTORE, Topic

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer
    from svcmesh.store.state.machine import StoreState


async def wait_until_current(server: StoreServer, mode: ConsistencyMode) -> None:
    """Wait until the server's local state is current enough for the consistency mode.

    Until the state is loaded, a stale read waits like a default read, so that it does not report
    existing data as missing.

    Raises:
        NoLeaderError: No leader confirms that the state is current.
    """
    if mode is ConsistencyMode.STALE and server.is_loaded:
        return
    consensus = server.consensus
    if consensus.is_leader:
        await server.session_invalidator.settle()
    by_lease = mode is not ConsistencyMode.CONSISTENT
    if not by_lease or not consensus.has_lease:
        await consensus.barrier(by_lease=by_lease)


async def wait_for_change(
    server: StoreServer, topic: Topic, has_changed: Callable[[], bool], wait_s: float
) -> None:
    """Wait until `has_changed` returns True or `wait_s` elapses.

    `has_changed` is checked at the start and after each change to `topic`. On return, the server's
    state is current enough for a `default` read.

    Raises:
        NoLeaderError: No leader confirms that the state is current. A server that is cut off does
            not wait for `wait_s` first.
    """
    await wait_until_current(server, ConsistencyMode.DEFAULT)
    if has_changed():
        return
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            while not has_changed():
                await _next_change_or_cut_off(server, topic)
                if server.contact.is_cut_off:
                    await wait_until_current(server, ConsistencyMode.DEFAULT)
    await wait_until_current(server, ConsistencyMode.DEFAULT)


async def _next_change_or_cut_off(server: StoreServer, topic: Topic) -> None:
    happened = asyncio.Event()
    watch = server.state.watch((topic,), happened.set)
    cancel_contact_watch = server.contact.watch(happened.set)
    try:
        await happened.wait()
    finally:
        server.state.cancel_watch(watch)
        cancel_contact_watch()


async def restart_on_restore(state: StoreState, work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` to completion, canceling and restarting it whenever a snapshot is restored."""
    while True:
        scope = asyncio.timeout(None)
        watch = state.watch((RESTORE,), partial(scope.reschedule, 0.0))
        try:
            async with scope:
                return await work()
        except TimeoutError:
            if not scope.expired():
                raise
        finally:
            state.cancel_watch(watch)
