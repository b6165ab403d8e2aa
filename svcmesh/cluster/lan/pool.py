"""Our member of a gossip pool: what LAN and WAN have in common."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import ceil
from typing import Final

from gossip import Gossip, KeyOperation, KeyReport, Keyring
from gossip.config import AWAY_S_MAX, GossipConfig
from gossip.errors import StateError
from gossip.serf.events import Event, Member
from gossip.serf.restart_grace import AWAY_TAG
from gossip.types import Address, MemberName
from svcmesh.cluster.lan.keyring import PoolKeyring
from svcmesh.cluster.lan.peers import PoolState
from svcmesh.errors import UnknownMemberError

AWAY_S: Final = 10
"""Two to three seconds are usual, ten with thousands of own services on a busy host. Whoever waits
longer is sent to services that may have ended with their host."""
AWAY_ALONE_S: Final = AWAY_S_MAX
"""The same where it is known that the host goes on: then only its agent is away."""
TOLD_S: Final = 0.5
"""Until enough members know that we end; they tell the others."""


class GossipPool:
    """Our member of one pool, from `start` to `close`.

    Until `start` there are no members, and what is sent is lost.
    """

    def __init__(self, state: PoolState, keyring: PoolKeyring) -> None:
        self._state, self._keyring = state, keyring
        self._gossip: Gossip | None = None

    async def start(
        self,
        config: GossipConfig,
        *,
        name: str,
        bind: Address,
        advertise: Address,
        tags: Mapping[str, str],
        admit: Callable[[Sequence[Member]], str | None],
        on_event: Callable[[Event], None],
    ) -> None:
        """Become a member, of a pool of one as yet; see `Gossip.create`.

        Raises:
            GossipError, OSError: The address cannot be bound.
        """
        state = self._state
        self._gossip = await Gossip.create(
            config,
            name=MemberName(name),
            bind=bind,
            advertise=advertise,
            tags=tags,
            identity_tag="id",
            incarnation=state.incarnation,
            keyring=self._keyring.keys,
            save_keys=self._keyring.save,
            clocks=state.clocks,
            known_peers=state.known_peers,
            on_event=on_event,
            admit=admit,
        )
        state.follow(self._gossip)

    async def leave(self) -> None:
        """Be no member any more, and tell the others; `start` makes another one."""
        await self.gossip.leave()
        await self.gossip.close()
        self._state.note_leave()
        self._gossip = None

    async def close(self) -> None:
        """End without leaving: to the others we have failed."""
        if self._gossip is not None:
            await self._gossip.close()

    @property
    def gossip(self) -> Gossip:
        """The running member."""
        assert self._gossip is not None
        return self._gossip

    @property
    def is_started(self) -> bool:
        """Whether there is a running member."""
        return self._gossip is not None

    @property
    def keys(self) -> Keyring | None:
        """The keys of the pool; None: it sends plain text."""
        return self._keyring.keys

    def members(self) -> Sequence[Member]:
        """The member table, ourselves included."""
        return () if self._gossip is None else self._gossip.members()

    def present_count(self) -> int:
        """How many members have neither failed nor left, ourselves included."""
        if self._gossip is None:
            return 0
        counted = self._gossip.stats()
        return counted["members"] - counted["failed"] - counted["left"]

    def set_tag(self, name: str, value: str) -> None:
        """Change one thing that we say of ourselves; empty: say nothing of it."""
        tags = self.gossip.local.tags
        if tags.get(name, "") != value:
            others = {one: text for one, text in tags.items() if one != name}
            self.set_tags({**others, name: value} if value else others)

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Change all that we say of ourselves."""
        with suppress(StateError):
            # Else we are leaving, and nobody asks any more.
            self.gossip.set_tags(tags)

    async def ask_to_wait(self, seconds: float) -> None:
        """Say that we end and will be back, so that nobody takes us for failed meanwhile."""
        if seconds and self.present_count() > 1:
            self.set_tag(AWAY_TAG, str(ceil(seconds)))
            await asyncio.sleep(TOLD_S)

    def send_payload(self, to: MemberName | Address, payload: bytes) -> None:
        """Send a direct message, or lose it."""
        if self._gossip is not None:
            self._gossip.send_payload(to, payload)

    async def change_keys(
        self, operation: KeyOperation, key: bytes = b"", *, relay_factor: int = 0
    ) -> KeyReport:
        """Have every member change or list its keys.

        Raises:
            StateError: We are leaving, or too many such operations are under way.
        """
        return await self.gossip.change_keys(operation, key, relay_factor=relay_factor)

    def force_leave(self, name: str, *, prune: bool) -> None:
        """Have a failed member listed as left, or with `prune` forgotten, everywhere.

        Raises:
            UnknownMemberError: There is none of that name.
            StateError: We are leaving.
        """
        if self.gossip.member(MemberName(name)) is None:
            raise UnknownMemberError(name)
        self.gossip.force_leave(MemberName(name), prune=prune)
