"""The asyncio driver of the service summary state machine."""

import asyncio
import time
from collections.abc import Callable, Container, Iterable, Sequence
from random import Random

from gossip.serf.events import Member, MemberStatus
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.wan.summaries.counting import ServiceCounts
from svcmesh.cluster.wan.summaries.listing import GlobalService, global_services
from svcmesh.cluster.wan.summaries.machine import Peer, Send, Summaries
from svcmesh.lib.loop.timer import DeadlineTimer


class SummaryRuntime:
    """Runs service summary replication on a server.

    `send(to, payload, by_stream)` reaches a WAN member.
    """

    def __init__(
        self,
        me: Peer,
        view: CatalogView,
        *,
        is_ready: Callable[[], bool],
        send: Callable[[str, bytes, bool], None],
    ) -> None:
        self._me, self._send = me, send
        self._loop = asyncio.get_running_loop()
        self._counts = ServiceCounts(view)
        self.summaries = Summaries(
            me, self._counts, is_ready=is_ready, now=self._loop.time(), rng=Random()
        )
        self._alarm = DeadlineTimer(self._on_timer)
        view.listen(lambda _, __: self._note_counts())
        self._arm()

    def close(self) -> None:
        """Stop the timer."""
        self._alarm.close()

    def set_members(self, members: Iterable[Member], excluded: Container[str]) -> None:
        """Update the summary peers from the WAN pool's members, except the `excluded` names."""
        self.summaries.ignored_senders = excluded
        present = [one for one in members if one.status is not MemberStatus.LEFT]
        # A member that is leaving can become alive again without an event.
        alive = [
            Peer(one.name, one.tags["dc"], one.tags["id"])
            for one in present
            if one.status in (MemberStatus.ALIVE, MemberStatus.LEAVING)
            if {"svcmesh", "dc", "id"} <= one.tags.keys() and one.name not in excluded
        ]
        datacenters = {one.tags.get("dc", "") for one in present}
        self.summaries.set_peers(alive, datacenters - {""}, now=self._loop.time())
        self._arm()

    def receive(self, payload: bytes, reply: Callable[[bytes], None] | None = None) -> None:
        """Process a summary message from another server. `reply` is set if it can reply by TCP."""
        effects = self.summaries.handle_message_untrusted(
            payload, now=self._loop.time(), by_stream=reply is not None
        )
        self._send_all(effects, reply)

    async def services(self, datacenters: Sequence[str]) -> list[GlobalService]:
        """Return the services of `datacenters`, sorted by name, with their instance counts.

        Each service lists its counts in the order of `datacenters`.
        """
        summaries = [(name, dict(self.summaries.entries(name))) for name in datacenters]
        counts = dict(self._counts.all())
        # With tens of thousands of services, this would block the event loop for too long.
        return await asyncio.to_thread(global_services, summaries, self._me.datacenter, counts)

    def _note_counts(self) -> None:
        self.summaries.note_counts(now=self._loop.time())
        self._arm()

    def _send_all(
        self, effects: Iterable[Send], reply: Callable[[bytes], None] | None = None
    ) -> None:
        for effect in effects:
            if effect.is_reply and reply is not None:
                reply(effect.payload)
            else:
                self._send(effect.to, effect.payload, effect.by_stream)
        self._arm()

    def _arm(self) -> None:
        self._alarm.set(self.summaries.next_deadline_at)

    def _on_timer(self) -> None:
        wall_ms = time.time_ns() // 1_000_000
        self._send_all(self.summaries.handle_timer(now=self._loop.time(), wall_ms=wall_ms))
