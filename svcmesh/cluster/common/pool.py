"""Gossip pool membership code shared by the LAN and WAN pools."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import ceil
from typing import Final

from gossip import Gossip, KeyOperation, KeyReport, Keyring
from gossip.config import AWAY_S_MAX, GossipConfig
from gossip.errors import StateError
from gossip.serf.events import Event, Member, MemberJoined, MemberStatus
from gossip.serf.restart_grace import AWAY_TAG
from gossip.serf.roles import IsHub
from gossip.types import Address, Incarnation, MemberName
from svcmesh.cluster.common.keyring import PoolKeyring
from svcmesh.cluster.common.peers import PoolState
from svcmesh.errors import UnknownMemberError

AWAY_S: Final = 10
"""The grace period for an agent restart, which usually takes 2 to 3 s, or 10 s with thousands of
local services on a busy host. A longer one routes traffic to services whose host may be down.
"""
AWAY_ALONE_S: Final = AWAY_S_MAX
"""The grace period when only the agent restarts and its host is known to stay up."""
BROADCAST_WAIT_S: Final = 0.5
"""The time for a restart announcement to reach enough members, which gossip it to the rest."""


class GossipPool:
    """This agent's membership in one gossip pool.

    Before `start`, there are no members and sent messages are dropped.
    """

    def __init__(self, state: PoolState, keyring: PoolKeyring) -> None:
        self._state, self._keyring = state, keyring
        self._gossip: Gossip | None = None
        self.on_force_leave: Callable[[str, bool], None] = lambda _name, _had_left: None
        """Called with the member's name, and whether it had already begun to leave."""

    async def start(
        self,
        config: GossipConfig,
        *,
        name: str,
        bind: Address,
        advertise: Address,
        tags: Mapping[str, str],
        admit: Callable[[Sequence[Member]], str | None],
        admit_pool: Callable[[Sequence[Member], bool], str | None] | None,
        on_event: Callable[[Event], None],
        is_hub: IsHub | None = None,
    ) -> None:
        """Start gossip without joining any member; see `Gossip.create`.

        Raises:
            GossipError, OSError: The address cannot be bound.
        """
        state = self._state

        def handle_event(event: Event) -> None:
            if isinstance(event, MemberJoined) and event.member.name != name:
                state.note_joined(advertise)
            on_event(event)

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
            known_peers=state.peers_to_dial(advertise),
            known_identities=state.node_ids,
            on_event=handle_event,
            admit=admit,
            admit_pool=admit_pool,
            is_hub=is_hub,
        )
        state.follow(self._gossip)

    async def leave(self) -> None:
        """Leave the pool gracefully and stop gossip. `start` can be called again afterward."""
        await self.gossip.leave()
        await self.gossip.close()
        self._state.note_leave()
        self._gossip = None

    async def close(self) -> None:
        """Stop gossip without leaving, so other members will see this agent as failed."""
        if self._gossip is not None:
            await self._gossip.close()

    @property
    def gossip(self) -> Gossip:
        """The running gossip instance. The pool must be started."""
        assert self._gossip is not None
        return self._gossip

    @property
    def is_started(self) -> bool:
        return self._gossip is not None

    @property
    def keys(self) -> Keyring | None:
        """The pool's encryption keys, or None if it uses plaintext."""
        return self._keyring.keys

    def members(self) -> Sequence[Member]:
        """Return all members of the pool, including this agent."""
        return () if self._gossip is None else self._gossip.members()

    def present_count(self) -> int:
        """Return the number of members that have neither failed nor left, including this one."""
        if self._gossip is None:
            return 0
        counted = self._gossip.stats()
        return counted["members"] - counted["failed"] - counted["left"]

    def set_tag(self, name: str, value: str) -> None:
        """Set one of this agent's gossip tags. An empty `value` removes the tag."""
        tags = self.gossip.local.tags
        if tags.get(name, "") != value:
            others = {one: text for one, text in tags.items() if one != name}
            self.set_tags({**others, name: value} if value else others)

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Replace all of this agent's gossip tags."""
        with suppress(StateError):
            # StateError means that the agent is leaving, so its tags no longer matter.
            self.gossip.set_tags(tags)

    async def announce_restart(self, seconds: float) -> None:
        """Announce a restart, so that members wait `seconds` before marking this agent failed.

        Do nothing if `seconds` is 0 or no other member is present.
        """
        if seconds and self.present_count() > 1:
            self.set_tag(AWAY_TAG, str(ceil(seconds)))
            await asyncio.sleep(BROADCAST_WAIT_S)

    def send_payload(
        self, to: MemberName | Address, payload: bytes, by_stream: bool = False
    ) -> None:
        """Send a best-effort message directly to one member. See `Gossip.send_payload`."""
        if self._gossip is not None:
            self._gossip.send_payload(to, payload, by_stream=by_stream)

    async def change_keys(
        self,
        operation: KeyOperation,
        key: bytes = b"",
        *,
        relay_factor: int = 0,
        on_send: Callable[[], None] = lambda: None,
    ) -> KeyReport:
        """Run a keyring operation on every member, and call `on_send` just before it is sent.

        Raises:
            StateError: The agent is leaving, or too many keyring operations are in progress.
        """
        return await self.gossip.change_keys(
            operation, key, relay_factor=relay_factor, on_send=on_send
        )

    def force_leave(self, name: str, *, prune: bool) -> None:
        """Mark a failed member as left on all agents, or remove it entirely if `prune` is set.

        Raises:
            UnknownMemberError: No member, and no peer from before the restart, has this name.
            StateError: This agent is leaving.
        """
        member = self.gossip.member(MemberName(name))
        if member is None and name not in self.missing_peers():
            raise UnknownMemberError(name)
        had_left = member is not None and member.status in (MemberStatus.LEAVING, MemberStatus.LEFT)
        self.gossip.force_leave(MemberName(name), prune=prune)
        self._state.note_change()
        self.on_force_leave(name, had_left)

    def failed_name(self, name: str) -> str | None:
        """Return the exact name of the failed member that matches `name` ignoring case, or None."""
        names = (member.name for member, _ in self.gossip.failed())
        return next((one for one in names if one.lower() == name.lower()), None)

    async def answers_pings(self, name: str) -> bool:
        """Return whether a member answers over UDP or TCP now. Takes a few seconds if not."""
        try:
            found = await self.gossip.diagnose(MemberName(name))
        except StateError:
            return False
        return found.udp_rtt_s is not None or found.tcp_rtt_s is not None

    def unlisted_members(self) -> list[Member]:
        """Return the failed peers that the pool still dials, but does not list. They lack tags."""
        if (gossip := self._gossip) is None:
            return []
        return [
            Member(name, address, {}, MemberStatus.FAILED, Incarnation(0), b"")
            for name, address in gossip.failed_peers()
            if gossip.member(name) is None
        ]

    def missing_peers(self) -> list[str]:
        """Return the peers, also from earlier runs, that are not alive and have not left."""
        if self._gossip is None:
            return []
        gossip, remembered = self._gossip, self._state.servers | self._state.undialed
        return sorted(
            name
            for name in remembered.union(peer.name for peer in gossip.failed_peers())
            if (member := gossip.member(MemberName(name))) is None
            or member.status is not MemberStatus.ALIVE
        )
