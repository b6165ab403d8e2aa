"""Keeps a cluster that was never federated out of a WAN pool in which its name is in use."""

import asyncio
import logging
from collections.abc import Sequence

from gossip.serf.events import Member
from gossip.types import Address
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.tags import is_wan_member
from svcmesh.cluster.wan.names.name_advice import ADVICE
from svcmesh.cluster.wan.names.name_claims import servers_of
from svcmesh.cluster.wan.names.name_guard import REPEAT_LOG_S, NameGuard, lineage_of
from svcmesh.cluster.wan.names.refusal_notices import (
    SERVERS_MAX,
    Claimant,
    read_notice_untrusted,
    send_notices,
)
from svcmesh.cluster.wan.topology import by_datacenter, wan_servers
from svcmesh.config import AgentConfig
from svcmesh.lib.lineage import are_unrelated
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor

logger = logging.getLogger("agent.wan")


class NameRefusals:
    """Refuses such a pool, and handles the notices of servers that have refused the local pool."""

    def __init__(self, config: AgentConfig, wan: GossipPool, guard: NameGuard) -> None:
        self._datacenter, self._is_dev = config.datacenter, config.dev
        self._wan, self._guard = wan, guard
        self._log_limit = RepeatSuppressor(REPEAT_LOG_S)
        self._notice_limit = RepeatSuppressor(REPEAT_LOG_S)

    def refusal(self, members: Sequence[Member]) -> str | None:
        """Return why a cluster that was never federated must not join these members, or None.

        A refusal is logged, and the members are notified of it.
        """
        if self._is_dev or not self._wan.is_started:
            return None
        gossip, name = self._wan.gossip, self._datacenter
        offered = wan_servers(
            filter(is_wan_member, members), lambda _: None, here=gossip.coordinate()
        )
        namesakes, own = by_datacenter(offered).get(name, []), lineage_of(gossip.local)
        if servers_of(own, namesakes):
            return None  # Another server of this cluster is in that pool already.
        # An entry at a known address is a member already, or an earlier run of that server.
        known = {one.address for one in self._guard.listed.get(name, ()) if one.is_alive}
        for server in namesakes:
            is_rival = server.is_alive and are_unrelated(own, server.store.lineage)
            if is_rival and server.address not in known and not self._guard.is_in_lan(server):
                reason = _same_name(name, server.address[0], gossip.local.address.host)
                if self._log_limit.is_due(now=asyncio.get_running_loop().time()):
                    logger.warning("refused to join a WAN pool: %s. %s", reason, ADVICE)
                addresses = tuple(sorted(known)[:SERVERS_MAX])
                send_notices(self._wan, members, Claimant(name, own, addresses))
                return reason
        return None

    def handle_notice_untrusted(self, notice: bytes, source: Address) -> None:
        """Handle a notice that the server at `source` has refused this pool."""
        content = read_notice_untrusted(notice)
        if isinstance(content, Claimant):
            self._guard.check_later(content)
        else:
            self._log_refusal(content, source)

    def _log_refusal(self, name: str, source: Address) -> None:
        holders = self._guard.holders(name)
        if holders and self._notice_limit.is_due(name, now=asyncio.get_running_loop().time()):
            reason = _same_name(name, holders[0].address[0], source.host)
            logger.warning("another cluster could not join the WAN pool: %s. %s", reason, ADVICE)


def _same_name(name: str, host: str, other_host: str) -> str:
    return f"the clusters at {host} and {other_host} both have the datacenter name {name}"
