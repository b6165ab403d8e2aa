"""The catalog view as the DNS front asks for it (`dnsserver.directory.Directory`).

Services that were asked for are kept as pools that follow the catalog instance by instance, so an
answer costs what is in it, and a change drops the answers about that service only. A large service
is taken up in turns of the event loop. Queries for it wait meanwhile: an answer has all instances.
"""

from collections.abc import Awaitable, Callable, Collection, Generator, Iterable
from itertools import islice
from random import Random
from typing import Final

from dnsserver.directory import (
    SERVER_SERVICE,
    AskOthers,
    NoOthers,
    QueryAnswer,
    RemoteDirectory,
    ServerAnswer,
    ToFetch,
    Unanswerable,
)
from dnsserver.instances import NodeAnswer, ServiceAnswer, Stamp
from dnsserver.pool import ServicePool
from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.health import has_tags, instance_status, is_passing
from svcmesh.catalog.view.rows import NodeRow, ServiceRow, group_keys
from svcmesh.catalog.view.topics import QUERIES
from svcmesh.catalog.view.view import CatalogView
from svcmesh.dns.answers import health_weight, node_answer, weighed_answer
from svcmesh.dns.queries import QueryNames
from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.queries.prepared import PreparedQueries
from svcmesh.queries.selection import Selection

DIRECT_ROWS_MAX: Final = 256
"""A service with more instances is taken up in turns, which takes a few milliseconds at least."""

SELECTIONS_MAX: Final = 1024
"""Pools of one service: of its tags, and of what prepared queries select."""

_Chosen = str | Selection | None
"""Which instances of a service: those with a tag, what a prepared query selects, or all of them."""

_Answers = Callable[[ServiceRow], ServiceAnswer | None]
"""What is answered for an instance; None: it is not one of them."""


class _FollowedPool:
    """A pool that follows the catalog, and the instances that it has not taken up yet."""

    def __init__(self, rows: Collection[ServiceRow], answer: _Answers, rng: Random) -> None:
        self._answer = answer
        self._pending = dict.fromkeys(rows) if len(rows) > DIRECT_ROWS_MAX else {}
        found = ((row, answer(row)) for row in (() if self._pending else rows))
        self.pool = ServicePool(rng, {row: one for row, one in found if one is not None})
        self.pool.is_lasting, self.pool.is_complete = True, not self._pending

    async def fill(self) -> ServicePool:
        """Take up all instances, in turns with others; the pool is whole then."""
        await in_turns(self._steps())
        return self.pool

    def _steps(self) -> Generator[None]:
        # Several may wait for the same pool: each takes what is left.
        while self._pending:
            row, _ = self._pending.popitem()
            self._take(row)
            yield
        self.pool.is_complete = True

    def update(self, row: ServiceRow) -> None:
        """Take in what has become of an instance."""
        if not row.is_shown:
            self._pending.pop(row, None)
            self.pool.discard(row)
        elif row not in self._pending:
            self._take(row)

    def _take(self, row: ServiceRow) -> None:
        found = self._answer(row)
        if found is None:
            self.pool.discard(row)
        else:
            self.pool.put(row, found)


class CatalogDirectory:
    """Answers from a `CatalogView`, at a cost that depends on the answer only."""

    def __init__(
        self,
        view: CatalogView,
        *,
        is_ready: Callable[[], bool],
        when_ready: Callable[[], Awaitable[bool]] | None = None,
        rng: Random,
        only_passing: bool = False,
        rights: Authorizer = EVERYTHING,
        queries: PreparedQueries | None = None,
        others: RemoteDirectory | None = None,
        token: Callable[[], str] | None = None,
        prefers_wan: bool = False,
        on_hidden: Callable[[RequiredAccess], None] = lambda _: None,
    ) -> None:
        """It is the view's listener from now on.

        Args:
            view: What is known.
            is_ready: Whether that is what the others know.
            when_ready: Waits a little until it is, and returns whether it is.
            rng: Decides the order of instances.
            only_passing: Leave out instances with a warning too, not only critical ones.
            rights: Those of whoever asks.
            queries: None: there are no prepared ones.
            others: Knows the names of other data centers.
            token: By which those are asked, if there is access control.
            prefers_wan: Of the addresses that a query finds there those tagged so are wanted.
            on_hidden: Is told when somebody asks for what is there and may not be seen.
        """
        self.others = others or NoOthers()
        self._view, self._is_ready, self._rng = view, is_ready, rng
        self._when_ready = when_ready
        self._only_passing, self._on_hidden = only_passing, on_hidden
        self._sight = ResultFilter(rights)
        self._sees = self._sight.instances
        self.datacenter = view.datacenter.lower()
        self._pools: dict[str, dict[_Chosen, _FollowedPool]] = {}
        """By name and choice, of what was asked for; the oldest first."""
        self._nobody = ServicePool(rng)
        """Answers for all services that nobody has. Their names have no end: none is kept."""
        self._nobody.is_complete = False
        self._nodes_stamp = Stamp()
        """Of all nodes: another one with each change."""
        self._node_answers: dict[NodeRow, NodeAnswer] = {}
        """Of the nodes with instances that were asked for, which share them."""
        self._node_endings: set[str] | None = None
        """What follows the dots in the names of all nodes; None: not known since one changed."""
        self._queries: QueryNames | None = None
        if queries is not None:
            self._queries = QueryNames(queries, self.selected, rng, token, prefers_wan=prefers_wan)
            self._watch_queries()
        view.listen(self._on_change)

    def reconfigure(self, *, only_passing: bool, rights: Authorizer = EVERYTHING) -> None:
        """Choose anew what is left out. Answers made before must not be used any more."""
        self._only_passing = only_passing
        self._sight = ResultFilter(rights)
        self._sees = self._sight.instances
        self._node_endings = None
        self._pools.clear()

    @property
    def is_ready(self) -> bool:
        """False until the first synchronisation."""
        return self._is_ready()

    async def ready(self) -> bool:
        """Wait a little until we know what the others know; whether we do."""
        return self.is_ready if self._when_ready is None else await self._when_ready()

    def node(self, name: str) -> NodeAnswer | None:
        """The node of this name, whatever its health."""
        node = self._view.node(name)
        if node is None:
            return None
        if not self._sight.node(node.name):
            self._on_hidden(RequiredAccess(Resource.NODE, AccessLevel.READ, node.name))
            return None
        return self._node_answer(node)

    def node_stamp(self, name: str) -> Stamp:
        """Current until any node comes, goes or changes."""
        return self._nodes_stamp

    def has_node_below(self, name: str) -> bool:
        """Whether some node's name ends in this one, as `db.example` ends in `example`."""
        if self._node_endings is None:
            self._node_endings = {
                ending
                for node in filter(self._sight.nodes, self._view.nodes())
                for ending in _endings(node.key)
            }
        return name in self._node_endings

    def has_tag_below(self, service: str, tag: str) -> bool:
        """Whether some tag of the service ends in this one, as `v1.2` ends in `2`."""
        end = f".{tag}"
        if not any(one.endswith(end) for one in self._view.folded_tags(service)):
            return False
        return self._sees is None or any(
            one.lower().endswith(end)
            for row in filter(self._sees, self._view.service_rows(service))
            for one in row.record.tags
        )

    def node_by_address(self, address: str) -> NodeAnswer | None:
        """The node with this IP; the one that was there first when there are several."""
        nodes = filter(self._sight.nodes, self._view.nodes_by_address(address))
        return next(map(self._node_answer, nodes), None)

    def service(self, name: str, tag: str | None) -> ServicePool | ToFetch[ServicePool]:
        """Instances that no critical check excludes."""
        key = name.lower()
        if not self._view.service_rows(key):
            return self._nobody
        if tag is None:
            return self._chosen(key, None, self._service_answer)
        tag = tag.lower()
        if tag not in self._view.folded_tags(key):
            return self._nobody
        return self._chosen(key, tag, self._answer_with(tag))

    def selected(self, selection: Selection) -> ServicePool | ToFetch[ServicePool]:
        """Instances that a prepared query selects."""
        return self._chosen(selection.service, selection, self._answer_selected(selection))

    def _chosen(
        self, key: str, chosen: _Chosen, answer: _Answers
    ) -> ServicePool | ToFetch[ServicePool]:
        followed = self._pools.get(key, {}).get(chosen)
        if followed is None:
            rows = self._view.service_rows(key)
            if not rows:
                return self._nobody
            if self._sees is not None and not any(map(self._sees, islice(rows, DIRECT_ROWS_MAX))):
                self._on_hidden(self._sight.missing_for(next(iter(rows))))
            pools = self._pools.setdefault(key, {})
            if len(pools) >= SELECTIONS_MAX:
                pools.pop(next(iter(pools))).pool.renew()
            followed = pools[chosen] = _FollowedPool(rows, answer, self._rng)
        return followed.pool if followed.pool.is_complete else ToFetch(followed.fill)

    def prepared_query(
        self, name: str, datacenter: str | None, client: str
    ) -> QueryAnswer | AskOthers | Unanswerable | None:
        """What a prepared query selects for a client at this address."""
        if self._queries is None:
            return None
        return self._queries.look_up(name, datacenter, client)

    def services_by_address(self, address: str) -> tuple[ServiceAnswer, ...]:
        """Instances whose own address this is, whatever their health."""
        return tuple(
            weighed_answer(row, self._node_answer(row.node), row.record.weight_passing)
            for row in filter(self._sees, self._view.services_by_address(address))
        )

    def servers(self) -> tuple[ServerAnswer, ...]:
        """The alive server agents, by the service that they publish."""
        return tuple(
            ServerAnswer(row.node.name, row.node.body.address)
            for row in filter(self._sees, self._view.service(SERVER_SERVICE))
            if row.node.is_own and is_passing(row)
        )

    def _on_change(self, rows: Iterable[ServiceRow], nodes: Iterable[str]) -> None:
        """Bring what was asked for up to date."""
        if any(True for _ in nodes):
            # Few changes are of nodes, and then of the few rows that belong to them.
            self._node_answers.clear()
            self._node_endings = None
            self._nodes_stamp.is_current = False
            self._nodes_stamp = Stamp()
        for row in rows:
            for key in group_keys(row.record):
                for followed in self._pools.get(key, {}).values():
                    followed.update(row)
                if key in self._pools and not self._view.service_rows(key):
                    del self._pools[key]

    def _watch_queries(self) -> None:
        self._view.watch((QUERIES,), self._on_query_change)

    def _on_query_change(self) -> None:
        """End the answers to prepared queries: a name may stand for another one now."""
        self._watch_queries()
        for pools in self._pools.values():
            for chosen, followed in pools.items():
                if isinstance(chosen, Selection):
                    followed.pool.renew()

    def _answer_with(self, tag: str) -> _Answers:
        tags = (tag,)
        return lambda row: self._service_answer(row) if has_tags(row, tags) else None

    def _answer_selected(self, selection: Selection) -> _Answers:
        def answer(row: ServiceRow) -> ServiceAnswer | None:
            return self._known_answer(row, instance_status(row)) if selection.takes(row) else None

        return answer

    def _service_answer(self, row: ServiceRow) -> ServiceAnswer | None:
        if self._only_passing and not is_passing(row):
            return None
        status = instance_status(row)
        return None if status is HealthStatus.CRITICAL else self._known_answer(row, status)

    def _known_answer(self, row: ServiceRow, status: HealthStatus | None) -> ServiceAnswer | None:
        if self._sees is not None and not self._sees(row):
            return None
        return weighed_answer(row, self._node_answer(row.node), health_weight(row, status))

    def _node_answer(self, row: NodeRow) -> NodeAnswer:
        answer = self._node_answers.get(row)
        if answer is None:
            answer = self._node_answers[row] = node_answer(row)
        return answer


def _endings(name: str) -> list[str]:
    """What follows each of the dots in a name."""
    parts = name.split(".")
    return [".".join(parts[at:]) for at in range(1, len(parts))]
