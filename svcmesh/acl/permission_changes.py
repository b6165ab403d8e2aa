"""Wakes the blocking queries of an ACL token when its permissions change."""

import asyncio
from collections.abc import Callable, Hashable
from contextlib import suppress

from svcmesh.acl.cache_key import permissions_key
from svcmesh.acl.resolver import REFRESH_S, AclResolver, AclUnavailableError, UnknownTokenError
from svcmesh.lib.loop.ticks import next_tick


class PermissionChanges:
    """Polls each watched token as often as the agent's own, however many queries use it."""

    def __init__(self, resolver: AclResolver) -> None:
        self._resolver = resolver
        self._polls: dict[Hashable, tuple[asyncio.Task[None], set[asyncio.Event]]] = {}

    def watch(self, secret: str, known: Hashable, changed: asyncio.Event) -> Callable[[], None]:
        """Set `changed` once the token is deleted, or its `permissions_key` is no longer `known`.

        Return a function that ends the watch, and must be called.
        """
        key = secret, known
        if key not in self._polls:
            self._polls[key] = asyncio.create_task(self._poll(secret, known)), set()
        poll, events = self._polls[key]
        events.add(changed)

        def notify(_: object) -> None:
            changed.set()

        def cancel() -> None:
            poll.remove_done_callback(notify)
            events.remove(changed)
            if not events:
                poll.cancel()
                del self._polls[key]

        poll.add_done_callback(notify)
        return cancel

    async def _poll(self, secret: str, known: Hashable) -> None:
        current = known
        with suppress(UnknownTokenError):
            while current == known:
                await next_tick(REFRESH_S)
                with suppress(AclUnavailableError):
                    current = permissions_key((await self._resolver.find(secret)).authorizer)
