"""Calls passed on: by a server to its leader, by any other agent to one server or another.

Nothing is tried twice that may have happened once.
"""

import asyncio
from collections.abc import Callable, Sequence
from random import Random
from typing import TYPE_CHECKING, Any, Final

from svcmesh.cluster.lan.servers import KnownServer, levels_read
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.callbacks import Done
from svcmesh.net.rpc import (
    Address,
    Body,
    OutcomeUnknownError,
    RpcClosedError,
    RpcError,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
)
from svcmesh.store.forwarding.batches import NO_LEADER, UNKNOWN, formless
from svcmesh.store.forwarding.rate import CallRate
from svcmesh.store.results import NoLeaderError, RateLimitedError, StoreError
from svcmesh.store.state import CommandKind
from svcmesh.store.state.cluster_version import LATEST, new_in, refusal

if TYPE_CHECKING:
    from svcmesh.store.server.consensus import Consensus

WRITE_TIMEOUT_S: Final = 10.0
LOOK_S: Final = 0.25
"""Between two looks at the servers, for which we go over all members of the pool."""
HOPS_MAX: Final = 2
"""From an agent to a server, and from that to the leader."""

REFUSED: Final = "refused"

WRITES: Final = "store.writes"
QUERY: Final = "store.query"
RENEW: Final = "session.renew"
"""Methods that a server passes on to the leader."""


class Forwarder:
    """Finds whom to ask, and asks.

    `consensus` is a server's, which asks its leader. An agent without, and a server that has
    stopped, ask any server.
    """

    def __init__(
        self,
        pool: RpcPool,
        servers: Callable[[], Sequence[KnownServer]],
        consensus: "Consensus | None",
        rng: Random,
        *,
        rate: CallRate | None = None,
        why_alone: Callable[[], str] = str,
    ) -> None:
        """Begin.

        Args:
            pool: For calls.
            servers: Gives the alive servers of the data center, ourselves included.
            consensus: A server's.
            rng: Chooses among servers.
            rate: How often servers may be asked.
            why_alone: Says why a server does not reach the others of its group; empty: it does,
                or they are down.
        """
        self._why_alone = why_alone
        self._rate = rate
        self.counters = {"rpc": 0, "rpc_exceeded": 0, "rpc_failed": 0}
        """Calls to servers: all, those that `rate` rejected, and those that failed."""
        self._pool, self._servers, self._consensus, self._rng = pool, servers, consensus, rng
        self._loop = asyncio.get_running_loop()
        self._known: Sequence[KnownServer] = ()
        self._others: Sequence[KnownServer] = ()
        """Without ourselves."""
        self._unheard: set[Address] = set()
        """Those of them whose hosts seem to be cut off."""
        self._are_mixed = False
        """Whether one of them has an older release, by what it can read."""
        self._looked_until = 0.0

    async def call(
        self, method: str, *words: object, hops: int, timeout_s: float, is_write: bool = False
    ) -> Any:  # noqa: ANN401 -- the method's answer
        """`ask`, with `words` and how many agents they have passed then; the answer.

        Raises:
            NoLeaderError, StoreError, OutcomeUnknownError: As `ask`.
        """
        body = [*words, hops + 1]
        _, answer = await self.ask(method, body, hops=hops, timeout_s=timeout_s, is_write=is_write)
        return answer

    async def ask(
        self, method: str, body: object, *, hops: int = 0, timeout_s: float, is_write: bool = False
    ) -> tuple[KnownServer, Any]:
        """Ask one server after the other, as long as nothing has happened; who has answered, what.

        `hops` is how many agents the question has passed.

        Raises:
            NoLeaderError, StoreError: Nothing was done.
            OutcomeUnknownError: Of a write: it may have happened or not.
        """
        self.counters["rpc"] += 1
        now = self._loop.time()
        if self._rate is not None and not self._rate.take(now):
            self.counters["rpc_exceeded"] += 1
            raise RateLimitedError
        try:
            return await self._ask_in_order(method, body, hops, now + timeout_s, is_write=is_write)
        except SvcmeshError:
            self.counters["rpc_failed"] += 1
            raise

    async def _ask_in_order(
        self, method: str, body: object, hops: int, ends_at: float, *, is_write: bool
    ) -> tuple[KnownServer, Any]:
        causes = list[str]()
        for server in self._targets(hops):
            left_s = ends_at - self._loop.time()
            if left_s <= 0:
                break
            try:
                answer = await self._pool.call(server.address, method, body, timeout_s=left_s)
                return server, answer
            except RpcRefusedError as error:
                # It was not sent: another may be asked.
                causes.append(str(error))
                continue
            except (RpcClosedError, RpcTimeoutError, RpcError) as error:
                failure = _failure(error, server)
                if isinstance(failure, NoLeaderError):
                    causes += filter(None, [failure.cause])
                    continue
                if is_write or isinstance(error, RpcError):
                    raise failure from error
        raise NoLeaderError(cause=next(iter(causes), ""))

    def refusal(self, kind: CommandKind | None, body: object) -> str | None:
        """Why a write, or a question without a kind, cannot be passed on.

        A leader of an older release would not refuse the one, nor understand the other.
        """
        self._look()
        if not self._are_mixed:
            return None
        return refusal(new_in(kind, body), level=None, reads=levels_read(self._known))

    def begin_writes(self, writes: list[Any], done: Done) -> bool:
        """Pass `store.writes` on without a task, if there is a connection to whom to ask.

        `done` gets the verdicts, or why there are none. False: it is not called.
        """
        try:
            server = self._targets(0)[0]
        except NoLeaderError:
            return False
        if self._rate is not None and not self._rate.take(self._loop.time()):
            return False

        def take(verdicts: Body) -> None:
            if isinstance(verdicts, SvcmeshError):
                self.counters["rpc_failed"] += 1
                verdicts = _failure(verdicts, server)
            done(verdicts if isinstance(verdicts, SvcmeshError | list) else formless())

        is_sent = self._pool.begin_call(
            server.address, WRITES, [writes, 1], take, timeout_s=WRITE_TIMEOUT_S
        )
        if is_sent:
            self.counters["rpc"] += 1
        elif self._rate is not None:
            self._rate.give_back()
        return is_sent

    def _targets(self, hops: int) -> list[KnownServer]:
        """Whom to ask, in order, about what has come `hops` agents far.

        Raises:
            NoLeaderError: There is nobody.
        """
        self._look()
        consensus = self._consensus
        if consensus is not None and consensus.takes_part:
            found = [one for one in self._others if one.id == consensus.leader]
        else:
            found = self._rng.sample(self._others, len(self._others))
            if self._unheard:
                # Gossip takes seconds to declare them failed, and calls would hang until then.
                found.sort(key=lambda one: one.address in self._unheard)
        if not found or hops >= HOPS_MAX:
            self._looked_until = 0.0
            raise NoLeaderError(cause=self._why_alone())
        return found

    def _look(self) -> None:
        """Look which servers there are, unless we have just done so."""
        now = self._loop.time()
        if now >= self._looked_until:
            own_id = None if self._consensus is None else self._consensus.id
            self._known = self._servers()
            self._others = [server for server in self._known if server.id != own_id]
            addresses = {server.address for server in self._others}
            self._unheard = set(filter(self._pool.is_unheard, addresses))
            self._are_mixed = any(server.store.reads < LATEST for server in self._known)
            self._looked_until = now + LOOK_S


async def for_rpc(work: Any) -> Any:  # noqa: ANN401 -- an awaitable, and what it gives
    """Wait for the store; its failures as a caller is told them."""
    try:
        return await work
    except NoLeaderError as error:
        raise RpcError(NO_LEADER, str(error)) from error
    except OutcomeUnknownError as error:
        raise RpcError(UNKNOWN, str(error)) from error
    except (StoreError, DecodeError) as error:
        raise RpcError(REFUSED, str(error)) from error


def _failure(error: SvcmeshError, server: KnownServer) -> SvcmeshError:
    """What a call of a server has come to, for who wanted something of the store."""
    if not isinstance(error, RpcError):
        return OutcomeUnknownError(
            f"server {server.name} did not confirm the write, which may have happened: {error}"
        )
    if error.code == NO_LEADER:
        return NoLeaderError.told(error.text)
    if error.code == "unknown-method":
        return StoreError(f"the release of server {server.name} cannot do that yet: upgrade it")
    return OutcomeUnknownError(error.text) if error.code == UNKNOWN else StoreError(error.text)
