"""Searches KV entries, sessions and ACL records on a server, on behalf of any agent.

Searches are stale reads, so they work while there is no leader.
"""

from collections.abc import Callable, Generator, Iterable
from itertools import chain
from typing import TYPE_CHECKING, Final, assert_never

from msgspec import Struct, to_builtins

from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, Resource
from svcmesh.acl.records import AuthMethod, BindingRule, Policy, Role, Token, kind_of
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.acl.rpc_methods import Caller, Offers, RpcMethod, SelfAuthorizing
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.lib.ranking import SHOWN_MAX, TopMatches
from svcmesh.lib.search_terms import WHOLE, WITHIN, place_in
from svcmesh.net.rpc import Body
from svcmesh.net.rpc.bodies import read_call_untrusted, read_untrusted
from svcmesh.store.forwarding.forwarder import Forwarder, for_rpc
from svcmesh.store.forwarding.local_reads import be_fresh
from svcmesh.store.results import ConsistencyMode, StoreError
from svcmesh.store.state import AclComponent, StoreState

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer

FIND: Final = "store.find"
TIMEOUT_S: Final = 5.0
VALUE_MATCH_RANK: Final = 6
"""The rank of a match in a key's value, which is worse than a match in its name."""
BYTES_PER_STEP: Final = 256 * 1024
ROWS_PER_STEP: Final = 100


class SearchRequest(Struct, frozen=True, array_like=True):
    """The parameters of a search of the state store."""

    texts: tuple[str, ...]
    """Lowercase search terms. A result must match all of them."""
    most: int
    """Maximum results per type."""
    in_values: bool = False
    """Whether to search KV values as well as keys."""
    takes_list: bool = False
    """Whether keys are visible only with `list` permission."""


class StoreMatch(Struct, frozen=True, array_like=True):
    """One search result. A lower `rank` is a better match."""

    kind: str
    rank: int
    name: str
    id: str = ""
    why: str = ""
    node: str = ""


class StoreFound(Struct, frozen=True, array_like=True):
    """The best search results of each type, and the total number of matches by type."""

    matches: list[StoreMatch]
    totals: dict[str, int]


class StoreSearch:
    """Searches the state store locally on a server, or by forwarding to one."""

    def __init__(self, forwarder: Forwarder, server: "StoreServer | None") -> None:
        self._forwarder, self._server = forwarder, server

    @property
    def methods(self) -> Offers:
        """The search RPC method, which only servers offer."""
        return {FIND: RpcMethod(self._handle, SelfAuthorizing(self._handle_authorized))}

    async def find(self, asked: SearchRequest, rights: Authorizer) -> StoreFound:
        """Search the store, and return only results that the token can read.

        Raises:
            NoLeaderError, StoreError: No server returned a result.
        """
        if self._server is not None and self._server.consensus.takes_part:
            return await self._find(self._server, asked, rights)
        _, answer = await self._forwarder.ask(FIND, to_builtins(asked), timeout_s=TIMEOUT_S)
        try:
            found: StoreFound = read_untrusted(answer, StoreFound, FIND)
        except DecodeError as error:
            raise StoreError(f"a server returned a malformed search result: {error}") from error
        return found

    async def _find(
        self, server: "StoreServer", asked: SearchRequest, rights: Authorizer
    ) -> StoreFound:
        await be_fresh(server, ConsistencyMode.STALE)
        best: TopMatches[StoreMatch] = TopMatches(asked.most)
        steps = search(server.state, asked, rights, best)
        await in_turns(steps, before=server.consensus.whole)
        return StoreFound([match for _, _, match in best.ranked()], best.totals)

    async def _handle(self, body: Body, _: float) -> Body:
        return await self._answer(body, EVERYTHING)

    async def _handle_authorized(self, caller: Caller, body: Body, _: float) -> Body:
        return await self._answer(body, await caller.rights())

    async def _answer(self, body: Body, rights: Authorizer) -> Body:
        request: SearchRequest = read_call_untrusted(body, SearchRequest, FIND)
        assert self._server is not None
        return to_builtins(await for_rpc(self._find(self._server, request, rights)))


def search(
    store: StoreState, asked: SearchRequest, rights: Authorizer, best: TopMatches[StoreMatch]
) -> Generator[None, None, None]:
    """Add matching keys, sessions and ACL records to `best`, yielding between short steps."""
    terms, result_filter = asked.texts, ResultFilter(rights)
    if not terms or not 0 < asked.most <= SHOWN_MAX:
        return
    sees_key = _sees_key(result_filter, rights, takes_list=asked.takes_list)
    yield from _keys(store, asked, sees_key, best)
    # Avoid sorting sessions and tokens, because there may be a hundred thousand.
    for count, session in enumerate(chain.from_iterable(store.sessions.by_node().values())):
        rank = _rank(terms, (session.name, session.id, session.node))
        if rank is not None and result_filter.may_read(Resource.SESSION, session.node):
            name = session.name or session.id
            match = StoreMatch("session", rank, name, session.id, node=session.node)
            best.add("session", rank, name, match)
        if count % ROWS_PER_STEP == 0:
            yield
    if not rights.allows(Resource.ACL, AccessLevel.READ):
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
    sight: ResultFilter, rights: Authorizer, *, takes_list: bool
) -> Callable[[str], bool]:
    if takes_list:
        return lambda key: rights.allows(Resource.KEY, AccessLevel.LIST, key)
    return sight.named(Resource.KEY, str) or (lambda _: True)


def _keys(
    store: StoreState,
    asked: SearchRequest,
    sees: Callable[[str], bool],
    best: TopMatches[StoreMatch],
) -> Generator[None, None, None]:
    terms = asked.texts
    sought = [text.encode(errors="surrogateescape") for text in terms]
    looked_bytes = 0
    for rows in store.keys.walk().parts():
        for count, row in enumerate(rows, start=1):
            key, value = row[0], row[1]
            folded = key.lower()
            rank: int | None = None
            why = ""
            if all(text in folded for text in terms):
                # Rank by the last segment of the key.
                name = folded.rstrip("/").rpartition("/")[2]
                rank = _rank(terms, (name,))
                rank = WITHIN + 1 if rank is None else rank
            elif asked.in_values and value:
                looked_bytes += len(value)
                low = value.lower()
                if all(
                    text in folded or encoded in low
                    for text, encoded in zip(terms, sought, strict=True)
                ):
                    rank, why = VALUE_MATCH_RANK, "has it in its value"
            if rank is not None and sees(key):
                best.add("key", rank, key, StoreMatch("key", rank, key, why=why))
            if count % ROWS_PER_STEP == 0 or looked_bytes > BYTES_PER_STEP:
                looked_bytes = 0
                yield


def _rank(texts: Iterable[str], fields: tuple[str, ...]) -> int | None:
    """Rank how well `fields` match all terms (lower is better). None if a term is missing."""
    worst = WHOLE
    for text in texts:
        places = [
            place + 3 * number
            for number, field in enumerate(fields)
            if (place := place_in(field, text)) is not None
        ]
        if not places:
            return None
        worst = max(worst, min(places))
    return worst
