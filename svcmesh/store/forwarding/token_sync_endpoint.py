"""The book of all tokens, as a server gives it to other agents (`acl/token_replica.py`).

Who waits for what is new needs no task, and an answer is made once for all who know as much.
"""

import asyncio
from collections import deque
from collections.abc import Generator
from typing import TYPE_CHECKING, Final, NamedTuple

from svcmesh.acl.authorizer import Authorizer, RequiredAccess
from svcmesh.acl.denials import strict
from svcmesh.acl.records import ANONYMOUS, Policy, Record, Role, Token
from svcmesh.acl.resolver import AclUnavailableError
from svcmesh.acl.rpc_methods import Offers, RpcMethod, takes_node
from svcmesh.acl.token_cache import pack_rules
from svcmesh.acl.token_sync import METHOD, WAIT_S, Edition, TokenUpdate, Told, hash_of, is_random
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.net.rpc import Body, RpcError
from svcmesh.net.rpc.serving import Reply
from svcmesh.store.forwarding.batches import NO_LEADER
from svcmesh.store.forwarding.forwarder import REFUSED
from svcmesh.store.forwarding.local_reads import be_fresh
from svcmesh.store.forwarding.tokens import left_ms
from svcmesh.store.results import ConsistencyMode, NoLeaderError
from svcmesh.store.state import AclComponent
from svcmesh.store.state.acl_component import Changed

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer

PACK_S: Final = 0.1
"""Changes that come within it are told together, and so long an answer counts for others."""
CALM_S: Final = 2.0
"""So long who waits is not told of new tokens, for which agents ask when they are used, nor of the
end of those that are over: each login is both."""
LEADERLESS_S: Final = 5.0
"""After it a server that hears of no leader sends away who waits: another may be better off."""
TOLD_PER_PASS: Final = 20
"""Of those who wait, in one pass of the event loop."""
SMALL_BYTES: Final = 64 * 1024
BYTES_PER_S: Final = 100 * 1024 * 1024
"""Of larger answers: when all agents want all of a large book at once, our other work goes on, and
what the network has yet to take does not fill the memory."""
MAKING_SHARE: Final = 0.1
"""Of the time, at most, goes into making a large answer again."""
BYTES_MAX: Final = 12 * 1024 * 1024
"""Of an answer. Further tokens are asked for one by one."""
TOKEN_BYTES: Final = 80
"""Of it, for each token besides the rules: more than it takes."""


class _Waiting(NamedTuple):
    since: float
    edition: Edition
    reply: Reply


def missing_to_follow(rights: Authorizer, body: Body) -> RequiredAccess | None:
    # Also while nobody is refused: it is about access control itself.
    return takes_node(strict(rights), body)


class TokenSyncEndpoint:
    """What one server says of it."""

    def __init__(self, server: "StoreServer") -> None:
        self._server, self._part = server, server.state.part(AclComponent)
        self._loop = asyncio.get_running_loop()
        self._answers: dict[Edition, asyncio.Task[bytes]] = {}
        """By what is known to who asks."""
        self._waiting: deque[_Waiting] = deque()
        """Who knows all that is urgent, the longest first."""
        self._is_telling = False
        self._sending_large = asyncio.Lock()
        self._tasks = BackgroundTasks()

    @property
    def methods(self) -> Offers:
        """What other agents may call."""
        return {METHOD: RpcMethod(self._handle, missing_to_follow, self.begin)}

    async def close(self) -> None:
        """Tell nobody any more."""
        await self._tasks.end()

    def begin(self, body: Body, reply: Reply) -> bool:
        """Reply when there is news, or after `WAIT_S`; False: `_handle` has to look for it."""
        edition = _edition_untrusted(body)
        if edition is None or not self._server.consensus.has_caught_up:
            return False
        if not self._part.is_urgent_since(edition):
            self._waiting.append(_Waiting(self._loop.time(), edition, reply))
            if not self._is_telling:
                self._is_telling = True
                self._tasks.spawn(self._tell())
            return True
        answer = self._answers.get(edition)
        if answer is None or not answer.done() or len(answer.result()) > SMALL_BYTES:
            return False
        reply(answer.result())
        return True

    async def _handle(self, body: Body, _: float) -> Body:
        """Answer at once."""
        edition = _edition_untrusted(body)
        if edition is None:
            raise RpcError(REFUSED, f"{METHOD}: expected [node, index, milliseconds]")
        is_unknown = edition not in self._answers and self._part.changed_since(edition) is None
        if is_unknown or not self._server.consensus.has_caught_up:
            # It may be we who do not know yet.
            try:
                await be_fresh(self._server, ConsistencyMode.DEFAULT)
            except NoLeaderError as error:
                raise RpcError(NO_LEADER, str(AclUnavailableError())) from error
        return await self._answer(edition)

    async def _tell(self) -> None:
        """Answer those who wait, until nobody does."""
        led_at = self._loop.time()
        try:
            while self._waiting:
                await asyncio.sleep(PACK_S)
                now = self._loop.time()
                if self._server.consensus.leader is not None:
                    led_at = now
                is_led = now - led_at < LEADERLESS_S and self._server.consensus.has_caught_up
                told = 0
                while self._waiting and (not is_led or self._is_due(self._waiting[0], now)):
                    _, edition, reply = self._waiting.popleft()
                    if is_led:
                        reply(await self._answer(edition))
                    else:
                        reply(RpcError(NO_LEADER, str(AclUnavailableError())))
                    told += 1
                    if told % TOLD_PER_PASS == 0:
                        await asyncio.sleep(0)
        finally:
            self._is_telling = False

    def _is_due(self, waiting: _Waiting, now: float) -> bool:
        """If who has waited longest is not, nobody is."""
        part, waited_s = self._part, now - waiting.since
        return (
            part.is_urgent_since(waiting.edition)
            or waited_s >= WAIT_S
            or (waited_s >= CALM_S and waiting.edition != part.edition)
        )

    async def _answer(self, edition: Edition) -> bytes:
        """What is new to who knows this edition."""
        making = self._answers.get(edition)
        if making is None:
            making = self._answers[edition] = self._loop.create_task(self._make(edition))
        # The others still want it when this agent hangs up.
        answer = await asyncio.shield(making)
        if len(answer) > SMALL_BYTES:
            async with self._sending_large:
                await asyncio.sleep(len(answer) / BYTES_PER_S)
        return answer

    async def _make(self, edition: Edition) -> bytes:
        began_at, counts_s = self._loop.time(), PACK_S
        try:
            changed = self._part.changed_since(edition)
            answer = await in_turns(self._pack(self._part.edition, changed))
            if len(answer) > SMALL_BYTES:
                counts_s = max(PACK_S, (self._loop.time() - began_at) / MAKING_SHARE)
            return answer
        finally:
            self._loop.call_later(counts_s, self._answers.pop, edition)

    def _pack(self, edition: Edition, changed: set[Changed] | None) -> Generator[None, None, bytes]:
        """In short steps. What changes after `edition` is told again with the next one."""
        part = self._part
        ids: dict[type[Record], set[str]] = {Policy: set(), Role: set(), Token: set()}
        for kind, id_ in changed or ():
            ids.setdefault(kind, set()).add(id_)
        policies, roles, gone = ids[Policy], ids[Role], ids[Token]
        roles |= {role.id for role in part.all(Role) if not policies.isdisjoint(role.policies)}
        is_about_all = changed is None or policies or roles
        rules: dict[bytes, int] = {}
        packed: dict[object, bytes] = {}
        """Rules, by what tokens have them from."""
        told, size_bytes = list[Told](), 0
        for token in part.all(Token) if is_about_all else part.known(Token, sorted(gone)):
            yield
            if not (
                changed is None
                or token.id in gone
                or not policies.isdisjoint(token.policies)
                or not roles.isdisjoint(token.roles)
            ):
                continue
            source = token.policies, token.roles, token.services, token.nodes
            if source not in packed:
                packed[source] = pack_rules(part.rules_of(token))
                size_bytes += len(packed[source])
            size_bytes += TOKEN_BYTES
            if size_bytes > BYTES_MAX:
                if changed is None:
                    break
                # Of the others it would be known what they were.
                return (yield from self._pack(edition, None))
            if token.id != ANONYMOUS and not is_random(token.secret):
                continue
            gone.discard(token.id)
            which = rules.setdefault(packed[source], len(rules))
            told.append((hash_of(token.secret), token.id, which, left_ms(token.expires_ns_utc)))
        return TokenUpdate(edition, changed is None, [*rules], told, sorted(gone)).pack()


def _edition_untrusted(body: Body) -> Edition | None:
    match body:
        case [str(), int() as index, int() as changed_ms]:
            return index, changed_ms
        case _:
            return None
