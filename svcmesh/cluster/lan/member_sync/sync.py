"""Syncs the member list with a server, in the background and for `catalog/confirmation/`."""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from random import Random
from typing import Final, assert_never

from gossip.serf.events import Member, MemberStatus
from gossip.serf.member_digest import Listing
from gossip.serf.members import as_member
from gossip.serf.reconciliation import HostAlive, HostFailed, HostRemoved, Interest, Report
from gossip.types import MemberName
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.confirmation.messages import MembersVersion
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.messages import Summary
from svcmesh.cluster.common.failed_members import FAILED_MAX
from svcmesh.cluster.common.tags import runs_supported_release
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.lan.member_sync.channel import Channel
from svcmesh.cluster.lan.member_sync.differences import LastingDifferences
from svcmesh.cluster.lan.member_sync.messages import (
    BATCH_MAX,
    MEMBER_SYNC_PREFIX,
    Accepted,
    Compare,
    Fetch,
    Fetched,
    Hashes,
    Offer,
    Request,
    Response,
)
from svcmesh.cluster.lan.servers import ServerLiveness, known_server
from svcmesh.config import AgentConfig
from svcmesh.lib.loop.events import is_set_within

INTERVAL_S: Final = 10.0
PAUSE_S: Final = 0.25
"""The minimum time between an agent's background syncs, however often they are requested."""
SYNCS_PER_S_MAX: Final = 50
"""The limit for all agents' periodic syncs together. It lengthens the interval in a large pool."""
RECORDS_S: Final = 0.2
"""How long a sync waits for failed hosts' records. Their transfer continues afterward."""


class MemberSync:
    def __init__(self, config: AgentConfig, lan: LanPool, catalog: Catalog) -> None:
        self._config, self._lan, self._pool, self._catalog = config, lan, lan.pool, catalog
        self.channel = Channel(lan.pool, self._respond)
        lan.handle_payloads(MEMBER_SYNC_PREFIX, self.channel.receive)
        self._rng = Random()
        self._differences = LastingDifferences()
        self._is_due = asyncio.Event()
        self._wants_all_removals = config.server
        """True until a server's first sync. It must know of the removals from before its start, or
        it would accept those hosts back from a client that has missed them too.
        """

    @property
    def version(self) -> MembersVersion | None:
        if not self._pool.is_started:
            return None
        reconciler = self._pool.gossip.reconciler
        return MembersVersion(reconciler.digest.total, reconciler.revision)

    async def run(self) -> None:
        """Sync whenever the catalog becomes ready, and then periodically."""
        self._catalog.readiness.listen(self._is_due.set)
        while True:
            self._is_due.clear()
            if self._catalog.is_ready and (peers := self._peers()):
                with suppress(TimeoutError):
                    await self.sync(self._rng.choice(peers), is_background=True)
                await asyncio.sleep(PAUSE_S)
            interval_s = max(INTERVAL_S, self._pool.present_count() / SYNCS_PER_S_MAX)
            await is_set_within(self._is_due, interval_s * self._rng.uniform(0.8, 1.2))

    def sync_soon(self) -> None:
        """Start the next background sync early."""
        self._is_due.set()

    def _peers(self) -> list[MemberName]:
        """Return the servers to sync with or, if there is none, the other agents."""

        def usable(members: Iterable[Member]) -> list[MemberName]:
            others = (one for one in members if one.name != self._config.node_name)
            alive = (one for one in others if one.status is MemberStatus.ALIVE)
            return [one.name for one in alive if runs_supported_release(one.tags)]

        return usable(self._lan.servers) or usable(self._pool.members())

    async def sync(self, peer_name: str, wanted: str = "", *, is_background: bool = False) -> None:
        """Repair this agent's member list and a peer's from each other.

        `wanted` names a failed host to copy even if this agent has `FAILED_MAX` of them. At that
        limit, a background sync skips the differences that earlier ones could not repair.

        Raises:
            TimeoutError: The peer has not responded, or is not a member any more.
        """
        gossip = self._pool.gossip
        if (peer := gossip.member(MemberName(peer_name))) is None:
            raise TimeoutError
        digest = gossip.reconciler.digest
        hashes = await self.channel.call(peer, Compare(digest.total), Hashes)
        own_hashes = digest.hashes
        peer_hashes = hashes.buckets or own_hashes
        buckets = digest.differing(peer_hashes)
        skips_lasting = is_background and self._interest().failed_count_max == 0
        if skips_lasting:
            buckets = self._differences.exclude(buckets, own_hashes, peer_hashes)
        if buckets or self._wants_all_removals:
            fetched = await self._fetch(peer, buckets, wanted)
            await self._offer(peer, digest.listing(buckets), fetched)
            await self._catalog.wait_for_records(fetched.versions, (), RECORDS_S)
        if skips_lasting:
            self._differences.note_sync(own_hashes, digest.hashes, peer_hashes)
        gossip.reconciler.is_in_use = True

    async def _fetch(self, peer: Member, buckets: list[int], wanted: str) -> Fetched:
        gossip = self._pool.gossip
        interest = self._interest(wanted, wants_all_removals=self._wants_all_removals)
        request = Fetch(buckets, gossip.reconciler.digest.listing(buckets), interest)
        fetched = await self.channel.call(peer, request, Fetched)
        if wanted:
            # The peer may have a longer `reconnect_timeout`, and still list the host.
            gossip.reconciler.removals.forget_expired(wanted)
        try:
            for batch in _batches(fetched.reports):
                gossip.apply_reports(batch, source=peer.address)
                await asyncio.sleep(0)
        finally:
            # If this sync is canceled, the next one skips the hosts that are already listed.
            self._catalog.fetch_records(peer.name, fetched.versions)
        self._wants_all_removals = False
        return fetched

    async def _offer(self, peer: Member, own: Listing, fetched: Fetched) -> None:
        # Live hosts are left to gossip, because an agent that was cut off lists dead ones as alive.
        reports = self._reports(own, fetched.listing, fetched.interest)
        for batch in _batches([one for one in reports if not isinstance(one, HostAlive)]):
            await self.channel.call(peer, Offer(batch, self._versions(batch)), Accepted)

    def _respond(self, peer: Member, request: Request) -> Response:
        gossip = self._pool.gossip
        digest = gossip.reconciler.digest
        match request:
            case Compare():
                gossip.reconciler.is_in_use = True
                return Hashes(None if request.total == digest.total else digest.hashes)
            case Fetch():
                own = digest.listing(request.buckets)
                reports = self._reports(own, request.listing, request.interest)
                return Fetched(reports, self._versions(reports), own, self._interest())
            case Offer():
                gossip.apply_reports(request.reports, source=peer.address)
                self._catalog.fetch_records(peer.name, request.versions)
                return Accepted()
            case _:
                assert_never(request)

    def _interest(self, wanted: str = "", *, wants_all_removals: bool = False) -> Interest:
        room = max(0, FAILED_MAX - self._pool.gossip.stats()["failed"])
        return Interest(room, self._config.reconnect_timeout_s, wanted, wants_all_removals)

    def _reports(self, own: Listing, peer: Listing, interest: Interest) -> list[Report]:
        now = asyncio.get_running_loop().time()
        reports = self._pool.gossip.reconciler.reports(own, peer, interest, now=now)
        return [one for one in reports if _is_encodable(one) and not self._is_former_server(one)]

    def _is_former_server(self, report: Report) -> bool:
        """Return whether a report is of a failed server whose cluster has no live server.

        Servers that replace a lost cluster must not count such a server as one of their own.
        """
        if not isinstance(report, HostFailed) or not (lost := known_server(as_member(report.node))):
            return False
        return not any(
            server.presence is ServerLiveness.ALIVE
            and server.store.lineage[:1] == lost.store.lineage[:1]
            for server in filter(None, map(known_server, self._lan.servers))
        )

    def _versions(self, reports: Iterable[Report]) -> tuple[Summary, ...]:
        failed = (as_member(one.node) for one in reports if isinstance(one, HostFailed))
        node_ids = (NodeId(member.tags.get("id", "")) for member in failed)
        return self._catalog.replica.versions.of_nodes(node_ids)


def _batches(reports: list[Report]) -> Iterator[list[Report]]:
    return (reports[start : start + BATCH_MAX] for start in range(0, len(reports), BATCH_MAX))


def _is_encodable(report: Report) -> bool:
    """Return False for a member whose name is not valid UTF-8, which gossip allows."""
    name = report.removal.name if isinstance(report, HostRemoved) else report.node.name
    return name.encode(errors="replace").decode() == name
