"""Readmits a host that has lost its data directory, and cannot rejoin through its join addresses.

Such a host has its former name and address, but a new node ID, so gossip keeps it out: it may have
moved to another cluster. Only the host knows whether it has, so the two sides exchange notices:

1. A member finds the new ID when it redials the host. If the host is still listed as alive, the
   host notices the probes instead, and *announces* itself.
2. The member *invites* the host.
3. If the host is alone and unused, it sets aside any cluster that it has bootstrapped, and joins.
   Otherwise it stays outside, and `svcmesh doctor` reports it on both sides. A host without a
   cluster ignores invitations while its join addresses lead to no other agent.

A host with a fixed `node_id` is not kept out, but stays alone until a member's periodic push/pull
reaches it. If it is the only server, a member that receives its announcement joins it at once.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from gossip.errors import StateError
from gossip.serf.events import Event, MemberStatus, PeerReplaced, UserPayloadReceived
from gossip.swim.effects import PingedWhileAlone
from gossip.types import Address, MemberName
from svcmesh.agent.membership.joining import Joining
from svcmesh.agent.settings import autopilot_settings
from svcmesh.catalog.catalog import Catalog
from svcmesh.cluster.lan.cluster_guard import REFUSALS_MAX, REPORT_S
from svcmesh.cluster.lan.duplicate_ids import Identity, validated
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.lan.servers import ServerLiveness
from svcmesh.config import AgentConfig
from svcmesh.errors import SvcmeshError
from svcmesh.lib.lineage import are_unrelated
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.store.store import ConsistentStore

logger = logging.getLogger("agent.serf")

READMISSION_PREFIX: Final = b"\xffreadmission"
"""Distinguishes these notices from other direct gossip messages."""
OUTSIDE: Final = (
    "{0.name} at {0.address} has a new node ID, and stays outside this cluster. Run svcmesh doctor "
    "there, or svcmesh force-leave {0.name} here if the host has moved"
)
DECLINED: Final = (
    "the cluster of {0.address} lists this host with an earlier node ID, but this agent stays "
    "outside because {1}. If this host has moved, run svcmesh force-leave {2} in that cluster. To "
    "return there and discard this agent's data, stop it, empty its data_dir, and start it"
)


class _Notice(Struct, frozen=True):
    """An announcement or an invitation. Only an invitation sets the optional fields."""

    sender: Identity
    datacenter: str
    is_invitation: bool = False
    known: tuple[str, ...] = ()
    """The invited host's peers that are also members of the sender's pool."""
    lineage: tuple[str, ...] = ()
    """The cluster IDs of a live server in that pool, if it has one."""
    awaits_servers: bool = False
    """Whether servers other than the invited host are missing from that pool."""


class Readmission:
    """Both sides of the exchange between a pool and a host that has lost its data directory."""

    def __init__(
        self,
        config: AgentConfig,
        lan: LanPool,
        joining: Joining,
        catalog: Catalog,
        store: ConsistentStore,
    ) -> None:
        self._config, self._lan, self._joining = config, lan, joining
        self._catalog, self._store = catalog, store
        self._invited: BoundedDict[str, tuple[Identity, str | None]] = BoundedDict(REFUSALS_MAX)
        """The invited hosts by name, each with the node ID that this pool listed at the time."""
        self._declined: tuple[Identity, str, float] | None = None
        """The sender of the last invitation that was declined, the warning, and the time."""
        self._tasks, self._now = BackgroundTasks(), asyncio.get_running_loop().time
        self._returning: asyncio.Task[None] | None = None
        lan.handle_payloads(READMISSION_PREFIX, self.handle)
        lan.listen_for_events(self.handle)

    async def close(self) -> None:
        await self._tasks.cancel_all()

    def warnings(self) -> dict[str, str]:
        """Return the hosts that stay outside, which can include this one, for `svcmesh doctor`."""
        pool = self._lan.pool
        hosts = filter(None, map(self._invited.get, pool.missing_peers() if self._invited else ()))
        texts = [
            OUTSIDE.format(host)
            for host, former_id in hosts
            if pool.gossip.identities().get(MemberName(host.name)) == former_id
        ]
        if self._declined is not None:
            sender, text, at = self._declined
            texts += [] if self._is_member(sender) or self._now() > at + REPORT_S else [text]
        return {"node ID": ". ".join(texts)} if texts else {}

    def handle(self, event: Event) -> None:
        """Handle a gossip event. A payload must start with `READMISSION_PREFIX`."""
        match event:
            case PeerReplaced(member, known):
                self._invite(
                    Identity(member.tags.get("id", ""), member.name, member.address), known
                )
            case PingedWhileAlone(address) if not self._lan.knew_others:
                self._send(address, _Notice(self._lan.identity, self._config.datacenter))
            case UserPayloadReceived(payload):
                self._receive_untrusted(payload.removeprefix(READMISSION_PREFIX))
            case _:
                pass

    def _send(self, to: Address, notice: _Notice) -> None:
        payload = READMISSION_PREFIX + msgspec.json.encode(notice)
        self._lan.pool.send_payload(to, payload, by_stream=True)

    def _receive_untrusted(self, raw: bytes) -> None:
        try:
            notice = msgspec.json.decode(raw, type=_Notice)
            sender = validated(notice.sender)
        except (ValueError, RecursionError) as error:
            logger.debug("invalid readmission notice: %s", error)
            return
        if notice.datacenter != self._config.datacenter:
            return
        if self._is_member(sender):
            if not notice.is_invitation and self._is_only_server(sender) and self._is_idle():
                self._returning = self._tasks.spawn(self._rejoin(sender))
        elif not notice.is_invitation:
            listed = self._lan.pool.gossip.member(MemberName(sender.name))
            if (
                listed
                and listed.address == sender.address
                and listed.tags.get("id") != sender.node_id
            ):
                self._invite(sender, ())
        # The host's own join addresses come first, because they may lead to another cluster.
        elif self._joining.has_searched() and self._is_idle():
            self._returning = self._tasks.spawn(self._answer(notice))

    def _is_idle(self) -> bool:
        return self._returning is None or self._returning.done()

    def _is_only_server(self, host: Identity) -> bool:
        servers = [one.address for one in self._lan.servers if one.status is not MemberStatus.LEFT]
        return servers == [host.address] and not self._lan.missing_servers()

    async def _rejoin(self, server: Identity) -> None:
        # A failure needs no retry, because the next probe causes another announcement.
        with suppress(StateError):
            await self._lan.pool.gossip.join([str(server.address)])

    def _is_member(self, host: Identity) -> bool:
        member = self._lan.pool.gossip.member(MemberName(host.name))
        is_alive = member is not None and member.status is MemberStatus.ALIVE
        return member is not None and is_alive and member.tags.get("id") == host.node_id

    def _invite(self, host: Identity, known: tuple[str, ...]) -> None:
        former_id = self._lan.pool.gossip.identities().get(MemberName(host.name))
        self._invited[host.name] = host, former_id
        others = (one for one in self._store.known_servers() if one.name != host.name)
        lineages = (one.store.lineage for one in others if one.presence is ServerLiveness.ALIVE)
        awaits_servers = bool(self._lan.missing_servers() - {host.name})
        own, datacenter = self._lan.identity, self._config.datacenter
        lineage = max(lineages, default=())
        self._send(host.address, _Notice(own, datacenter, True, known, lineage, awaits_servers))

    async def _answer(self, invitation: _Notice) -> None:
        sender, server = invitation.sender, self._store.server
        own = () if server is None or self._config.dev else server.cluster.store_tag.lineage
        # A join also succeeds if the only address that responds is this agent's own.
        has_joined = self._lan.joiner.has_answer and self._lan.pool.present_count() > 1
        if not own and self._lan.joiner.has_unreached and not has_joined:
            return  # The host may have moved to a cluster that is down, or not started yet.
        if reason := self._obstacle(invitation, has_cluster=bool(own)):
            text = DECLINED.format(sender, reason, self._config.node_name)
            if self._declined is None:
                logger.warning("%s", text)
            self._declined = sender, text, self._now()
            return
        logger.info("returning to the cluster of %s, which remembers this host", sender.address)
        if invitation.lineage or invitation.awaits_servers:
            self._joining.postpone_bootstrap()
        try:
            if server is not None and are_unrelated(own, invitation.lineage):
                await server.consensus.start_over()
                self._joining.announce(server.cluster.store_tag)
            await self._lan.joiner.join([str(sender.address)])
        except (SvcmeshError, StateError) as error:
            logger.warning("cannot return to the cluster of %s: %s", sender.address, error)

    def _obstacle(self, invitation: _Notice, *, has_cluster: bool) -> str:
        """Return why this agent must stay outside, or "" if it may accept the invitation."""
        # Client agents from the inviting pool may have joined this agent after a power cycle. They
        # are no obstacle, and return with it.
        peers = {peer.name for peer in self._lan.pool.gossip.peers()}
        if not peers.issubset(invitation.known) or len(self._lan.servers) > self._config.server:
            return "it has joined other agents"
        # The external records that those agents have brought along belong to that pool.
        writers = {one.origin.node_id for one in self._catalog.replica.external.versions()}
        has_records = self._lan.node_id in writers if peers else bool(writers)
        if has_records or not self._is_store_unused():
            return "users have stored data on it"
        if has_cluster and invitation.awaits_servers and not invitation.lineage:
            return "it has bootstrapped a cluster, and the old cluster's other servers may return"
        return ""

    def _is_store_unused(self) -> bool:
        if (server := self._store.server) is None:
            return True
        # Imported lazily: client agents do not load the store.
        from svcmesh.store.server.user_data import is_unused

        return is_unused(server.cluster, self._config, autopilot_settings(self._config))
