"""Searches KV entries, sessions and ACL records on a server, on behalf of any agent.

Searches are stale reads, so they need no leader once the server has loaded its state.
"""

from collections.abc import Callable, Generator, Iterable
from itertools import chain
from typing import TYPE_CHECKING, Final, assert_never

from msgspec import Struct

from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, Resource
from svcmesh.acl.denials import strict
from svcmesh.acl.records import AuthMethod, BindingRule, Policy, Role, Token, kind_of
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.acl.rpc_methods import Caller, SelfAuthorizingRpc
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.lib.ranking import MATCHES_MAX, TopMatches
from svcmesh.lib.search_terms import EXACT_MATCH, SUBSTRING_MATCH, match_rank
from svcmesh.net.rpc import RpcMethods
from svcmesh.store.forwarding.forwarder import Forwarder, for_rpc
from svcmesh.store.forwarding.local_waits import wait_until_current
from svcmesh.store.results import ConsistencyMode

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer
    from svcmesh.store.state.machine import StoreState

TIMEOUT_S: Final = 5.0
VALUE_MATCH_RANK: Final = 6
"""The rank of a match in a key's value, which is worse than a match in its name."""
BYTES_PER_STEP: Final = 256 * 1024
ROWS_PER_STEP: Final = 100


class StoreMatch(Struct, frozen=True, array_like=True):
    """One search result. A lower `rank` is a better match."""

    kind: str
    rank: int
    name: str
    id: str = ""
    reason: str = ""
    node: str = ""


class StoreFound(Struct, frozen=True, array_like=True):
    """The best search results of each type, and the total number of matches by type."""

    matches: list[StoreMatch]
    totals: dict[str, int]


class SearchRequest(SelfAuthorizingRpc[StoreFound], frozen=True):
    """A search of the state store. It finds only what the caller's token may read."""

    METHOD = "store.find"

    terms: tuple[str, ...]
    """Lowercase search terms. A result must match all of them."""
    limit: int
    """Maximum results per type."""
    in_values: bool = False
    """Whether to search KV values as well as keys."""
    requires_list: bool = False
    """Whether keys are visible only with `list` permission."""


class StoreSearch:
    """Searches the state store locally on a server, or by forwarding to one."""

    def __init__(self, forwarder: Forwarder, server: StoreServer | None) -> None:
        self._forwarder, self._server = forwarder, server

    @property
    def methods(self) -> RpcMethods:
        """The search RPC method, which only servers offer."""
        return SearchRequest.handled_by(self._handle)

    async def find(self, request: SearchRequest, authorizer: Authorizer) -> StoreFound:
        """Search the store, and return only results that the token can read.

        Raises:
            NoLeaderError, StoreError: No server returned a result.
        """
        if self._server is not None and self._server.consensus.is_active:
            return await self._find(self._server, request, authorizer)
        return await self._forwarder.call(request, timeout_s=TIMEOUT_S)

    async def _find(
        self, server: StoreServer, request: SearchRequest, authorizer: Authorizer
    ) -> StoreFound:
        await wait_until_current(server, ConsistencyMode.STALE)
        best: TopMatches[StoreMatch] = TopMatches(request.limit)
        steps = search(server.state, request, authorizer, best)
        await run_sliced(steps, before=server.consensus.wait_until_readable)
        return StoreFound([match for _, _, match in best.ranked()], best.totals)

    async def _handle(self, request: SearchRequest, _: float, caller: Caller | None) -> StoreFound:
        assert self._server is not None
        # Wait first, so that the token is not from an older state than the results.
        await for_rpc(wait_until_current(self._server, ConsistencyMode.STALE))
        authorizer = EVERYTHING if caller is None else await caller.authorizer()
        return await for_rpc(self._find(self._server, request, authorizer))


def search(
    store: StoreState,
    request: SearchRequest,
    authorizer: Authorizer,
    best: TopMatches[StoreMatch],
) -> Generator[None]:
    """Add matching keys, sessions and ACL records to `best`, yielding between short steps."""
    # Imported lazily: only servers need it.
    from svcmesh.store.state.acl_component import AclComponent

    terms, result_filter = request.terms, ResultFilter(authorizer)
    if not terms or not 0 < request.limit <= MATCHES_MAX:
        return
    sees_key = _sees_key(result_filter, authorizer, requires_list=request.requires_list)
    yield from _keys(store, request, sees_key, best)
    # Avoid sorting sessions and tokens, because there may be a hundred thousand.
    for count, session in enumerate(chain.from_iterable(store.sessions.by_node().values())):
        rank = _rank(terms, (session.name, session.id, session.node))
        if rank is not None and result_filter.may_read(Resource.SESSION, session.node):
            name = session.name or session.id
            match = StoreMatch("session", rank, name, session.id, node=session.node)
            best.add("session", rank, name, match)
        if count % ROWS_PER_STEP == 0:
            yield
    if not strict(authorizer).allows(Resource.ACL, AccessLevel.READ):
        return
    fields: tuple[str, ...]
    for count, record in enumerate(store.part(AclComponent).every()):
        match record:
            case Policy() | Role():
                fields = record.name, record.id, record.description
            case Token():
                fields = record.description or record.accessor, record.id
            case AuthMethod():
                fields = record.name, record.display_name, record.description
            case BindingRule():
                fields = record.bind_name, record.id, record.auth_method, record.selector
            case _:
                assert_never(record)
        if (rank := _rank(terms, fields)) is not None:
            kind = kind_of(record)
            best.add(kind, rank, fields[0], StoreMatch(kind, rank, fields[0], record.id))
        if count % ROWS_PER_STEP == 0:
            yield


def _sees_key(
    result_filter: ResultFilter, authorizer: Authorizer, *, requires_list: bool
) -> Callable[[str], bool]:
    if requires_list:
        return lambda key: authorizer.allows(Resource.KEY, AccessLevel.LIST, key)
    return result_filter.named(Resource.KEY, str) or (lambda _: True)


def _keys(
    store: StoreState,
    request: SearchRequest,
    sees: Callable[[str], bool],
    best: TopMatches[StoreMatch],
) -> Generator[None]:
    terms = request.terms
    sought = [text.encode(errors="surrogateescape") for text in terms]
    looked_bytes = 0
    for rows in store.keys.walk().batches():
        for count, row in enumerate(rows, start=1):
            key, value = row[0], row[1]
            folded = key.lower()
            rank: int | None = None
            reason = ""
            if all(text in folded for text in terms):
                # Rank by the last segment of the key.
                name = folded.rstrip("/").rpartition("/")[2]
                rank = _rank(terms, (name,))
                rank = SUBSTRING_MATCH + 1 if rank is None else rank
            elif request.in_values and value:
                looked_bytes += len(value)
                low = value.lower()
                if all(
                    text in folded or encoded in low
                    for text, encoded in zip(terms, sought, strict=True)
                ):
                    rank, reason = VALUE_MATCH_RANK, "has it in its value"
            if rank is not None and sees(key):
                best.add("key", rank, key, StoreMatch("key", rank, key, reason=reason))
            if count % ROWS_PER_STEP == 0 or looked_bytes > BYTES_PER_STEP:
                looked_bytes = 0
                yield


def _rank(terms: Iterable[str], fields: tuple[str, ...]) -> int | None:
    """Rank how well `fields` match all terms (lower is better). None if a term is missing."""
    worst = EXACT_MATCH
    for text in terms:
        places = [
            place + 3 * number
            for number, field in enumerate(fields)
            if (place := match_rank(field, text)) is not None
        ]
        if not places:
            return None
        worst = max(worst, min(places))
    return worst
