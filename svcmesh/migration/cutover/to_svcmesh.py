"""Consul's store becomes ours: one order, from what is missing to the end of Consul's servers."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from gossip.serf.events import MemberStatus
from svcmesh.errors import SvcmeshError
from svcmesh.lib.phrases import first_of
from svcmesh.migration.cutover.consul import ConsulCluster
from svcmesh.migration.cutover.copying import Copy
from svcmesh.migration.cutover.hosts import ConsulHosts
from svcmesh.migration.cutover.preflight import (
    NAMED_MAX,
    consul_servers,
    guests_of,
    missing_hosts,
    missing_servers,
    unknown,
)
from svcmesh.migration.cutover.request import CutoverContext, CutoverRequest, CutoverStatus, Group
from svcmesh.migration.cutover.rollback_records import Voter
from svcmesh.migration.cutover.survey import cutover_risks
from svcmesh.store.cutover.attempt import Attempt
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.forwarding.restore import SnapshotRestore
from svcmesh.store.state import CommandKind
from svcmesh.store.state.cutover_component import CutoverPhase

PASSES_MAX: Final = 10
"""While all goes on, changes are followed so often ..."""
SHORTER: Final = 0.8
"""... until a look takes no less than this share of the one before."""
MOVED_ALREADY: Final = "The store has moved already"


class StoreCutover:
    """One attempt to move the store from Consul's servers to ours."""

    def __init__(
        self,
        agent: CutoverContext,
        consul: ConsulCluster,
        order: CutoverRequest,
        report: CutoverStatus,
        is_holding: asyncio.Event,
    ) -> None:
        self._agent, self._consul, self._order = agent, consul, order
        self._report, self._is_holding = report, is_holding
        self._group = Group(agent)
        self._hosts = ConsulHosts(agent.events, consul)
        self._copy = Copy(
            consul,
            SnapshotRestore(self._group.do),
            agent.catalog,
            datacenter=agent.config().datacenter,
            agents=lambda: {name.lower() for name in guests_of(agent.members(), ())},
            skipped=order.skipped,
        )
        self._leader = ""
        """Of Consul's servers."""
        self._servers: Sequence[str] = ()
        """The nodes where these run."""
        self._term = 0
        """Of the last entry in their log."""
        self._attempt: Attempt | None = None
        self._time = asyncio.get_running_loop().time

    async def run(self) -> None:
        """Do it.

        Raises:
            SvcmeshError: Why the store is where it was.
        """
        if self._group.said().phase is CutoverPhase.SVCMESH:
            self._report.say(MOVED_ALREADY)
            return
        await self._consul.look()
        self._leader = self._consul.leader
        if missing := [*await self._missing(), *await self._risks()]:
            raise SvcmeshError("the store cannot move yet\n" + "\n".join(missing))
        try:
            last_s = await self._copy_all()
            if not self._order.is_dry:
                await self._switch()
                return
        except SvcmeshError:
            await self._drop_copy()
            raise
        await self._drop_copy()
        self._report.say(f"The store can move. Requests would wait for some {last_s + 1:.0f} s")

    async def _drop_copy(self) -> None:
        """Leave nothing in the servers' memory that nobody will take over."""
        with suppress(SvcmeshError):
            await SnapshotRestore(self._group.do).begin()

    async def _missing(self) -> list[str]:
        members, order = self._agent.members(), self._order
        missing = [*self._agent.server.group.apart, *missing_hosts(members, order.without)]
        missing += unknown(order.without, [one.name for one in members])
        servers = consul_servers(members) or [self._leader]
        if not (self._is_single and order.is_sure):
            waiting = await self._hosts.who_waits(servers)
            missing += missing_servers(servers, self._consul.nodes, waiting)
        self._servers = [one for one in servers if one in self._consul.nodes]
        return missing

    async def _risks(self) -> list[str]:
        """Return faults and weaker security settings of agents. With `-yes`, only warn."""
        alive = [one for one in self._agent.members() if one.status is MemberStatus.ALIVE]
        nodes = guests_of(alive, self._order.without)
        reports = await self._agent.survey(nodes)
        if silent := sorted({*nodes} - reports.keys()):
            self._report.say(
                f"Warning: no report from {first_of(silent, NAMED_MAX)} (older release, or "
                "unreachable). Disks, certificates and security settings were not checked there"
            )
        risks = [*cutover_risks(reports, await self._consul.protections())]
        if risks and not self._order.is_sure:
            return [*risks, "To accept these risks, pass -yes"]
        for risk in risks:
            self._report.say(f"Warning: {risk}")
        return []

    async def _copy_all(self) -> float:
        """Copy, and follow what changes meanwhile; how long the last look at that took."""
        began_at = self._time()
        await self._copy.begin()
        self._report.say(f"Copied {len(self._copy.keys)} keys in {self._time() - began_at:.1f} s")
        for note in self._copy.notes:
            self._report.say(f"{note[0].upper()}{note[1:]}")
        took_s = await self._follow()
        for _ in range(PASSES_MAX):
            before_s, took_s = took_s, await self._follow()
            if took_s > SHORTER * before_s:
                break
        return took_s

    async def _follow(self) -> float:
        began_at = self._time()
        await self._copy.follow(at=self._leader)
        return self._time() - began_at

    async def _switch(self) -> None:
        began_at = self._time()
        guests = guests_of(self._agent.members(), self._order.without)
        attempt = self._attempt = Attempt(guests, self._group.said(), now=self._time())
        await self._group.switch(attempt, self, self._is_holding)
        took_s = self._time() - began_at
        self._report.say(f"The store has moved: requests waited for {took_s:.1f} s")
        left = await self._hosts.end_all(self._servers)
        if left:
            self._report.say(f"Consul's server still runs on {', '.join(sorted(left))}: end it")

    # -- as `Stores` of `holding.py` ------------------------------------------------------------

    async def take_over(self, *, seen: CutoverState) -> None:
        """Have our store count."""
        if self._is_single:
            # Consul's store cannot be closed: who has come meanwhile might still write there.
            assert self._attempt is not None
            guests = guests_of(self._agent.members(), self._order.without)
            self._attempt.expect(guests, now=self._time())
            if not self._attempt.is_held:
                return
        body = [self._copy.restoration.id, seen.edition]
        await self._group.do(CommandKind.RESTORE_MOVED, body)

    @property
    def _is_single(self) -> bool:
        return sum(one.is_voter for one in self._consul.peers) == 1

    async def close(self) -> None:
        """End all of Consul's servers but the one that leads."""
        assert self._attempt is not None
        await self._consul.look_who_leads()
        self._leader = leader = self._consul.leader
        self._term = term = await self._consul.last_term(leader)
        if self._is_single:
            return
        await self._hosts.end_followers(
            attempt=self._attempt.edition,
            leader=leader,
            followers=[one for one in self._servers if one != leader],
        )
        # Only who led to the end has all that was acknowledged.
        if await self._consul.last_term(leader) != term:
            raise SvcmeshError("Consul's servers had another leader at last: try again")

    async def read_last(self) -> None:
        """Read what has changed last from the server that led, which still answers."""
        await self._copy.follow(at=self._leader)
        voters = [Voter(one.node, one.id, one.address) for one in self._consul.peers]
        await self._copy.finish(at=self._leader, term=self._term, voters=voters)
        if self._is_single and await self._copy.follow(at=self._leader) and not self._order.is_sure:
            raise SvcmeshError(
                f"somebody writes to Consul's only server on {self._leader} itself, and what comes "
                "last would be lost: stop that, or say -yes"
            )
