"""Our data center for DNS, in a cluster of Consul's: what its servers know, or the catalog.

While Consul's store counts, our own catalog has only those hosts on which svcmesh runs.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from dnsserver.directory import (
    AskOthers,
    Lost,
    QueryAnswer,
    RemoteDirectory,
    ReverseAnswer,
    ServerAnswer,
    ToFetch,
    Unanswerable,
)
from dnsserver.instances import NodeAnswer, ServiceAnswer, Stamp
from dnsserver.pool import ServicePool
from gossip.serf.events import Member, MemberStatus
from svcmesh.cluster.lan.tags import is_consul_server
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.dns.answers import instance_answer
from svcmesh.dns.directory import CatalogDirectory
from svcmesh.dns.queries import ttl_s
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.migration.coexistence.queries import execute_there
from svcmesh.migration.coexistence.reads import ConsulReads
from svcmesh.migration.coexistence.rows import nodes_untrusted

KEPT_S: Final = 1.0
"""How long the answer to a prepared query is given again."""
KEPT_MAX: Final = 256

FAILURES: Final = (NoPathError, UnreachableError, DecodeError)


class GuestDirectory:
    """A `dnsserver.directory.Directory` of one of the two."""

    def __init__(
        self,
        own: CatalogDirectory,
        reads: ConsulReads,
        members: Callable[[], Iterable[Member]],
    ) -> None:
        """`own` answers once the store has moved; `members` are those of the LAN pool."""
        self._own, self._reads, self._members = own, reads, members
        self.datacenter = own.datacenter
        self._loop = asyncio.get_running_loop()
        self._selected: BoundedDict[
            tuple[str, str, str], tuple[float, Awaitable[QueryAnswer | None]]
        ]
        self._selected = BoundedDict(KEPT_MAX)

    @property
    def others(self) -> RemoteDirectory:
        """Names that others know, those of our own data center among them."""
        return self._own.others

    @property
    def asks_others(self) -> bool:
        """Whether Consul's servers know our data center, and not we."""
        return self._reads.is_consuls(self.datacenter)

    @property
    def is_ready(self) -> bool:
        """Whether what is not found does not exist."""
        return self.asks_others or self._own.is_ready

    async def ready(self) -> bool:
        """Wait a little until that is so."""
        return self.asks_others or await self._own.ready()

    # -- what our own catalog has -----------------------------------------------------------------

    def node(self, name: str) -> NodeAnswer | None:
        """The node of this name."""
        return self._own.node(name)

    def node_stamp(self, name: str) -> Stamp:
        """Current until any node comes, goes or changes."""
        return self._own.node_stamp(name)

    def has_node_below(self, name: str) -> bool:
        """Whether some node's name ends in this one; of Consul's that is not known."""
        return not self.asks_others and self._own.has_node_below(name)

    def has_tag_below(self, service: str, tag: str) -> bool:
        """Whether some tag of the service ends in this one; likewise."""
        return not self.asks_others and self._own.has_tag_below(service, tag)

    def node_by_address(self, address: str) -> NodeAnswer | None:
        """The node with this IP."""
        return self._own.node_by_address(address)

    def service(self, name: str, tag: str | None) -> ServicePool | ToFetch[ServicePool]:
        """Instances that no critical check excludes."""
        return self._own.service(name, tag)

    def services_by_address(self, address: str) -> tuple[ServiceAnswer, ...]:
        """Instances whose own address this is; of Consul's those on hosts of ours."""
        return self._own.services_by_address(address)

    # -- what Consul's servers are asked ----------------------------------------------------------

    def servers(self) -> tuple[ServerAnswer, ...]:
        """The alive servers of whoever counts."""
        if not self.asks_others:
            return self._own.servers()
        return tuple(
            ServerAnswer(one.name, one.address.host)
            for one in self._members()
            if one.status is MemberStatus.ALIVE and is_consul_server(one.tags)
        )

    def by_address(self, address: str) -> ToFetch[ReverseAnswer]:
        """Whose an address is."""

        async def fetch() -> ReverseAnswer | Lost:
            try:
                answer = await self._reads.read(
                    self.datacenter, "/v1/catalog/nodes", {"filter": f'Address == "{address}"'}
                )
                nodes = nodes_untrusted(answer.body)
            except FAILURES:
                return Lost.UNREACHABLE
            instances = self.services_by_address(address)
            return ReverseAnswer(
                nodes[0].name if nodes else "", instances[0].service if instances else ""
            )

        return ToFetch(fetch)

    def prepared_query(
        self, name: str, datacenter: str | None, client: str
    ) -> QueryAnswer | AskOthers | Unanswerable | None:
        """What a prepared query selects for a client at this address."""
        if not self.asks_others:
            return self._own.prepared_query(name, datacenter, client)
        where = datacenter or self.datacenter

        async def ask() -> QueryAnswer | None:
            key, now = (name, where, client), self._loop.time()
            asked_at, asking = self._selected.get(key, (0.0, None))
            if asking is None or now - asked_at > KEPT_S:
                asking = self._loop.create_task(self._select(name, where, client))
                self._selected[key] = now, asking
            return await asyncio.shield(asking)

        return AskOthers(ask)

    async def _select(self, name: str, datacenter: str, client: str) -> QueryAnswer | None:
        try:
            found = await execute_there(self._reads, name, datacenter, client=client)
        except FAILURES:
            return None
        if found is None:
            return QueryAnswer("", ServicePool.of((), None), datacenter, is_kept=False)
        pool = ServicePool.of(map(instance_answer, found.rows), None)
        where = found.datacenter.lower() or datacenter
        return QueryAnswer(found.service, pool, where, ttl_s(found.ttl), is_kept=False)
