"""Requests that Consul's servers answer, as long as their store counts.

| asked for | answered by |
| --- | --- |
| `/v1/agent/...`, events, the web page | this agent |
| all else | a server of Consul's, with the client's token; status, headers and body are its |

Without a token a request gets the agent's default one, or else the anonymous one: Consul's server
would use its own, and let people in. This agent is named where Consul's would name itself
(`near=_agent`, new sessions).

While the store moves, whatever writes waits, and so do reads of what moves. Other reads are
answered with what Consul's servers know, though none may lead them; on the way back, by this agent.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext
from random import Random
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.config import AgentConfig
from svcmesh.lib.golang.formats import parse_duration, parse_uint
from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
from svcmesh.migration.coexistence.blocking import WAIT_SPREAD, ConsulBlockingQueries
from svcmesh.migration.coexistence.request import GUEST_HEADER, ConsulRequest
from svcmesh.migration.coexistence.server import MISDIRECTED, ConsulUnreachableError
from svcmesh.migration.coexistence.servers import ConsulServers, ConsulSilentError
from svcmesh.migration.coexistence.url_rewrite import near_node, with_flag, without
from svcmesh.net.http.messages import Answer, ApiError, Request, Response, awaited, without_token
from svcmesh.net.rpc.token_context import ANONYMOUS

EVENTS: Final = "/v1/event/"
OURS: Final = ("/v1/agent/", EVENTS, "/ui/", "/v1/operator/raft/recover")
"""Beginnings of paths that are about this agent. Consul has nothing by the last one."""
MOVING: Final = ("/v1/kv/", "/v1/session/", "/v1/txn", "/v1/query", "/v1/acl/", "/v1/snapshot")
"""Of those that wait while the store moves, also to read."""
READS: Final = ("GET", "HEAD")
SNAPSHOT: Final = "/v1/snapshot"
SNAPSHOT_S: Final = 600.0
SNAPSHOT_BYTES_MAX: Final = 256 * 1024 * 1024
BODY_BYTES_MAX: Final = 16 * 1024 * 1024
"""More than Consul's servers take by default: they say so themselves."""

WAIT_S_MAX: Final = 600.0

PASSED: Final = frozenset(
    {"accept", "accept-encoding", "cache-control", "content-encoding", "content-type"}
)
"""Header fields that Consul's servers look at, besides those that begin with `x-consul-`."""
TOKEN_HEADER: Final = "X-Consul-Token"  # noqa: S105 -- the name of a field
CLIENT_HEADER: Final = "X-Forwarded-For"

Here = Callable[[Request], Answer | Awaitable[Answer]]
"""Answers a request by this agent itself."""
Parameters = Mapping[str, Sequence[str]]


class _Asked(Struct, frozen=True):
    """A request that Consul's servers may answer."""

    request: Request
    path: str
    params: Parameters
    secret: str
    """The token that it has."""
    here: Here
    """Whom to ask if the store has moved."""

    @property
    def is_read(self) -> bool:
        """Whether it changes nothing."""
        return self.request.method in READS

    @property
    def moves(self) -> bool:
        """Whether it waits while the store moves."""
        return not self.is_read or self.path.startswith(MOVING)

    @property
    def index(self) -> int:
        """What a blocking query waits to be exceeded; 0: it is none."""
        try:
            return parse_uint(self.params.get("index", ["0"])[0])
        except ValueError:
            return 0

    async def answer_here(self) -> Answer:
        """Have this agent answer it."""
        return await awaited(self.here(self.request))


class ConsulProxy:
    """Says of each request who answers it, and has that done."""

    def __init__(
        self,
        config: AgentConfig,
        counting: ActiveStoreTracker,
        servers: Mapping[str, ConsulServers],
        *,
        default_token: Callable[[], str],
        rng: Random,
    ) -> None:
        """Begin.

        Args:
            config: The agent's.
            counting: Whose store counts.
            servers: Consul's, by data center. Those of others are asked by us once our own store
                has moved.
            default_token: The secret of requests without one; empty: they are anonymous.
            rng: Spreads what is asked again.
        """
        self._node_name, self._wait_s = config.node_name, config.default_query_time_s
        self._datacenter = config.datacenter.lower()
        self._counting, self._default_token = counting, default_token
        self._waiting = {name: ConsulBlockingQueries(one, rng) for name, one in servers.items()}
        self._blocked: set[asyncio.Task[Answer]] = set()
        """Answers that this agent will have when something changes."""
        counting.listen(self._release)

    def close(self) -> None:
        """Let everybody go who waits."""
        for waiting in self._waiting.values():
            waiting.end()

    def _release(self) -> None:
        """Have those who wait for a change answered by who knows of it now."""
        if not self._counting.is_ours:
            for answering in self._blocked:
                answering.cancel()
        elif self._datacenter in self._waiting:
            self._waiting[self._datacenter].end()

    def take(
        self, request: Request, path: str, params: Parameters, secret: str, here: Here
    ) -> Awaitable[Answer] | None:
        """The answer that Consul's servers will have; None: it is this agent's to give.

        `secret` is the token that the request has, `here` whom to ask if the store has moved.
        """
        asked = _Asked(request, path, params, secret, here)
        if GUEST_HEADER.lower() in request.headers:
            raise ApiError(MISDIRECTED, "This agent is none of Consul's")
        if path == "/" or request.method == "OPTIONS":
            return None
        datacenter = params.get("dc", [""])[0].lower()
        is_elsewhere = datacenter not in ("", self._datacenter)
        if path.startswith(OURS) and not (is_elsewhere and path.startswith(EVENTS)):
            return None
        if not self._counting.is_ours:
            return self._answer(asked)
        if is_elsewhere:
            return self._answer_other(datacenter, asked) if datacenter in self._waiting else None
        is_settled = not asked.moves or self._counting.now is ActiveStore.SVCMESH
        if asked.is_read and is_settled and not asked.index:
            return None
        return self._answer_ours(asked)

    async def _answer_ours(self, asked: _Asked) -> Answer:
        """Answer what Consul's servers may have to answer in the end, as their store may return."""
        if not asked.moves or await self._settled() is ActiveStore.SVCMESH:
            if not asked.is_read:
                with self._counting.writing():
                    return await asked.answer_here()
            answering = asyncio.create_task(asked.answer_here())
            self._blocked.add(answering)
            try:
                return await answering
            except asyncio.CancelledError:
                own = asyncio.current_task()
                if own is None or own.cancelling() or self._counting.is_ours:
                    raise
                asked.request.target = without(asked.request.target, "index")
            finally:
                self._blocked.discard(answering)
        return await self._answer(asked)

    async def _answer(self, asked: _Asked) -> Answer:
        question, moves = await self._question(asked), asked.moves
        while not (
            await self._settled() is ActiveStore.SVCMESH if moves else self._counting.is_ours
        ):
            try:
                # Without a pause since it was settled: whoever moves the store waits for writes.
                response = await (self._read if asked.is_read else self._write)(question, asked)
            except ApiError as error:
                is_lost = isinstance(error.__cause__, ConsulUnreachableError)
                if not is_lost or self._counting.now is ActiveStore.CONSUL:
                    raise
                if moves:
                    continue
                # Consul's servers are ending. What runs where is known here, too.
                break
            if response is not None:
                return response
        # Its index was Consul's: without one it is answered at once.
        asked.request.target = without(asked.request.target, "index")
        with nullcontext() if asked.is_read else self._counting.writing():
            return await asked.answer_here()

    async def _write(self, question: ConsulRequest, _: _Asked) -> Response | None:
        with self._counting.writing():
            return await self._ask(self._datacenter, question, 0)

    async def _read(self, question: ConsulRequest, asked: _Asked) -> Response | None:
        has_mode = not {"stale", "consistent"}.isdisjoint(asked.params)
        if self._counting.now is not ActiveStore.CONSUL and not has_mode:
            # Nobody may lead them now.
            question = replace(question, target=with_flag(question.target, "stale"))
        return await self._ask(self._datacenter, question, asked.index)

    async def _answer_other(self, datacenter: str, asked: _Asked) -> Answer:
        index = asked.index if asked.is_read else 0
        response = await self._ask(datacenter, await self._question(asked), index)
        if response is None:
            raise ApiError(500, "The agent ends")
        return response

    async def _ask(self, datacenter: str, question: ConsulRequest, index: int) -> Response | None:
        """Ask Consul's servers; None: nobody waits for them any more.

        Raises:
            ApiError: 500: there is no answer.
        """
        try:
            return await self._waiting[datacenter].ask(question, index)
        except ConsulUnreachableError as error:
            raise ApiError(500, f"No known Consul servers: {error}") from error
        except ConsulSilentError as error:
            raise ApiError(500, f"rpc error making call: {error}") from error

    async def _settled(self) -> ActiveStore:
        """Whose store counts, once that is settled.

        Raises:
            ApiError: 500: nobody can say.
        """
        counts = await self._counting.wait_settled()
        if counts is None and self._counting.is_starting:
            raise ApiError(
                500,
                "Consul's store counts again, and its servers have no leader. `svcmesh migrate "
                "status` says what to do",
            )
        if counts is None:
            raise ApiError(
                500,
                "The store was moving between Consul and svcmesh when this agent was cut off: "
                "until it reaches svcmesh's servers it does not know which one counts. `svcmesh "
                "migrate status` says what to do",
            )
        return counts

    async def _question(self, asked: _Asked) -> ConsulRequest:
        request, path = asked.request, asked.path
        headers = {
            name: value
            for name, value in request.headers.items()
            if name in PASSED or name.startswith("x-consul-")
        }
        headers.pop(TOKEN_HEADER.lower(), None)
        headers[TOKEN_HEADER] = asked.secret or self._default_token() or ANONYMOUS
        if path.endswith("/execute"):
            headers[CLIENT_HEADER] = request.headers.get(CLIENT_HEADER.lower(), request.remote)
        waits_s, body = 0.0, b""
        if path == SNAPSHOT:
            waits_s = SNAPSHOT_S
        elif asked.index:
            waits_s = self._wait(asked.params) * WAIT_SPREAD
        if not asked.is_read:
            request.body_bytes_max = SNAPSHOT_BYTES_MAX if path == SNAPSHOT else BODY_BYTES_MAX
            body = await request.read()
        if path == "/v1/session/create":
            body = _with_node(body, self._node_name)
        target = near_node(without_token(request.target), self._node_name)
        return ConsulRequest(request.method, target, headers, body, waits_s)

    def _wait(self, params: Parameters) -> float:
        try:
            wait_s = parse_duration(params.get("wait", [""])[0])
        except ValueError:
            wait_s = 0.0
        return min(wait_s if wait_s > 0 else self._wait_s, WAIT_S_MAX)


def _with_node(body: bytes, node_name: str) -> bytes:
    """A session belongs to the node of the agent that was asked, unless it says another."""
    try:
        session = json.loads(body or b"{}")
    except ValueError:
        return body  # Consul says what is wrong
    if not isinstance(session, dict) or any(name.lower() == "node" for name in session):
        return body
    return json.dumps({"Node": node_name, **session}).encode()
