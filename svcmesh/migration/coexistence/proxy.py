"""Forwards HTTP API requests to the Consul servers while Consul's store is authoritative.

| Request | Handled by |
| --- | --- |
| `/v1/agent/...`, events, the web UI | this agent |
| everything else | a Consul server, with the client's token; its response is relayed |

A request without a token gets the agent's default token, or else the anonymous token. Otherwise the
Consul server would apply its own default token and could grant too much. Where Consul would use the
name of the agent that received the request (`near=_agent`, new sessions), this node's name is
filled in.

During a cutover or rollback, all writes and all reads of store data are paused. Other reads are
served by the Consul servers as stale reads during a cutover, and by this agent during a rollback.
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
from svcmesh.migration.coexistence.request import COEXISTENCE_HEADER, ConsulRequest, addressed_to
from svcmesh.migration.coexistence.server import MISDIRECTED, ConsulUnreachableError
from svcmesh.migration.coexistence.servers import ConsulOutcomeUnknownError, ConsulServers
from svcmesh.migration.coexistence.url_rewrite import near_node, with_flag, without
from svcmesh.net.http.messages import (
    ApiError,
    HandlerResult,
    Request,
    Response,
    await_result,
    without_token,
)
from svcmesh.net.rpc.token_context import ANONYMOUS

EVENTS: Final = "/v1/event/"
LOCAL_PREFIXES: Final = (
    "/v1/agent/",
    EVENTS,
    "/ui/",
    "/v1/operator/raft/recover",
    "/v1/routing",
    "/v1/status/domains",
)
"""Path prefixes that this agent handles itself. The last two do not exist in Consul."""
STORE_PREFIXES: Final = (
    "/v1/kv/",
    "/v1/session/",
    "/v1/txn",
    "/v1/query",
    "/v1/acl/",
    "/v1/snapshot",
)
"""Path prefixes for which even reads are paused during a cutover or rollback."""
OWN_PARAMETERS: Final = frozenset({"preview", "folder", "locks"})
"""Consul would ignore these: it would store a previewed query, and report a folder as missing."""
READS: Final = ("GET", "HEAD")
SNAPSHOT: Final = "/v1/snapshot"
SNAPSHOT_S: Final = 600.0
SNAPSHOT_BYTES_MAX: Final = 256 * 1024 * 1024
BODY_BYTES_MAX: Final = 16 * 1024 * 1024
"""Above Consul's default limits, so that Consul itself rejects oversized requests."""

WAIT_S_MAX: Final = 600.0

FORWARDED_HEADERS: Final = frozenset(
    {"accept", "accept-encoding", "cache-control", "content-encoding", "content-type"}
)
"""Request headers that are forwarded to Consul, in addition to `x-consul-*`."""
TOKEN_HEADER: Final = "X-Consul-Token"  # noqa: S105 -- a header name
CLIENT_HEADER: Final = "X-Forwarded-For"

LocalHandler = Callable[[Request], HandlerResult | Awaitable[HandlerResult]]
"""Handles a request on this agent instead of forwarding it."""
Parameters = Mapping[str, Sequence[str]]


class _ClientRequest(Struct, frozen=True):
    """A client's HTTP request that may be forwarded to Consul."""

    request: Request
    path: str
    params: Parameters
    secret: str
    """The request's ACL token, or empty."""
    handle_locally: LocalHandler
    """The handler to use if svcmesh's store is authoritative."""

    @property
    def is_read(self) -> bool:
        return self.request.method in READS

    @property
    def is_pausable(self) -> bool:
        """Whether the request is paused during a cutover or rollback."""
        return not self.is_read or self.path.startswith(STORE_PREFIXES)

    @property
    def index(self) -> int:
        """The blocking query's `index` parameter, or 0 if it is missing or invalid."""
        try:
            return parse_uint(self.params.get("index", ["0"])[0])
        except ValueError:
            return 0

    async def serve_locally(self) -> HandlerResult:
        return await await_result(self.handle_locally(self.request))


class ConsulProxy:
    """Routes each HTTP request to the Consul servers or to this agent's own handlers."""

    def __init__(
        self,
        config: AgentConfig,
        active_store: ActiveStoreTracker,
        servers: Mapping[str, ConsulServers],
        *,
        default_token: Callable[[], str],
        rng: Random,
    ) -> None:
        """Create the proxy.

        Args:
            config: The agent configuration.
            active_store: Tracks which store is authoritative.
            servers: The Consul servers by datacenter. Servers of remote datacenters are contacted
                directly only after the cutover.
            default_token: Returns the token for requests without one. Empty means anonymous.
            rng: Adds jitter to polling.
        """
        self._node_name, self._wait_s = config.node_name, config.default_query_time_s
        self._datacenter = config.datacenter.lower()
        self._active_store, self._default_token = active_store, default_token
        self._clients = {
            name: ConsulBlockingQueries(client, rng) for name, client in servers.items()
        }
        self._blocked: set[asyncio.Task[HandlerResult]] = set()
        """Reads that this agent is serving locally, which a rollback must interrupt."""
        active_store.listen(self._release)

    def close(self) -> None:
        """Interrupt all blocking queries that were forwarded to Consul."""
        for waiting in self._clients.values():
            waiting.cancel_all()

    def _release(self) -> None:
        """Interrupt blocking queries that wait on a store that is no longer authoritative.

        After a cutover, these are the queries forwarded to Consul. After a rollback, they are the
        ones that this agent serves itself. Each is then served from the other store.
        """
        if not self._active_store.is_svcmesh:
            for answering in self._blocked:
                answering.cancel()
        elif self._datacenter in self._clients:
            self._clients[self._datacenter].cancel_all()

    def forward(
        self,
        request: Request,
        path: str,
        params: Parameters,
        secret: str,
        handle_locally: LocalHandler,
    ) -> Awaitable[HandlerResult] | None:
        """Route an HTTP request to the authoritative store, and return an awaitable response.

        Return None if the caller should handle the request itself right away. `secret` is the
        request's ACL token. `handle_locally` is called if the request has to wait and svcmesh's
        store then turns out to be authoritative.

        Raises:
            ApiError: 421 if another svcmesh agent sent the request, mistaking this one for Consul.
                A request that another datacenter addresses to this one is served instead.
        """
        incoming = _ClientRequest(request, path, params, secret, handle_locally)
        marker = request.headers.get(COEXISTENCE_HEADER.lower())
        if marker is not None and marker != addressed_to(self._datacenter):
            raise ApiError(MISDIRECTED, "This is a svcmesh agent, not a Consul server")
        if path == "/" or request.method == "OPTIONS":
            return None
        datacenter = params.get("dc", [""])[0].lower()
        is_remote = datacenter not in ("", self._datacenter)
        if path.startswith(LOCAL_PREFIXES) and not (is_remote and path.startswith(EVENTS)):
            return None
        if not self._active_store.is_svcmesh:
            return self._serve_before_cutover(incoming)
        if is_remote:
            return (
                self._forward_to_datacenter(datacenter, incoming)
                if datacenter in self._clients
                else None
            )
        is_settled = not incoming.is_pausable or self._active_store.current is ActiveStore.SVCMESH
        if incoming.is_read and is_settled and not incoming.index:
            return None
        return self._serve_after_cutover(incoming)

    async def _serve_after_cutover(self, incoming: _ClientRequest) -> HandlerResult:
        """Serve a request locally, but forward it to Consul if a rollback happens first."""
        if not incoming.is_pausable or await self._wait_for_active_store() is ActiveStore.SVCMESH:
            if not incoming.is_read:
                with self._active_store.writing():
                    return await incoming.serve_locally()
            task = asyncio.create_task(incoming.serve_locally())
            self._blocked.add(task)
            try:
                return await task
            except asyncio.CancelledError:
                current_task = asyncio.current_task()
                if (
                    current_task is None
                    or current_task.cancelling()
                    or self._active_store.is_svcmesh
                ):
                    raise
                incoming.request.target = without(incoming.request.target, "index")
            finally:
                self._blocked.discard(task)
        return await self._serve_before_cutover(incoming)

    async def _serve_before_cutover(self, incoming: _ClientRequest) -> HandlerResult:
        forwarded, is_pausable = await self._build_request(incoming), incoming.is_pausable
        while not (
            await self._wait_for_active_store() is ActiveStore.SVCMESH
            if is_pausable
            else self._active_store.is_svcmesh
        ):
            try:
                # Do not yield between the check above and the write: the cutover waits only for
                # writes that are already registered.
                response = await (self._read if incoming.is_read else self._write)(
                    forwarded, incoming
                )
            except ApiError as error:
                is_lost = isinstance(error.__cause__, ConsulUnreachableError)
                if not is_lost or self._active_store.current is ActiveStore.CONSUL:
                    raise
                if is_pausable:
                    continue
                # The Consul servers are stopping for the cutover. Use the local catalog.
                break
            if response is not None:
                return response
        # The index came from Consul and is meaningless here. Without it, the query returns at once.
        incoming.request.target = without(incoming.request.target, "index")
        with nullcontext() if incoming.is_read else self._active_store.writing():
            return await incoming.serve_locally()

    async def _write(self, forwarded: ConsulRequest, _: _ClientRequest) -> Response | None:
        with self._active_store.writing():
            return await self._send(self._datacenter, forwarded, 0)

    async def _read(self, forwarded: ConsulRequest, incoming: _ClientRequest) -> Response | None:
        has_mode = not {"stale", "consistent"}.isdisjoint(incoming.params)
        if self._active_store.current is not ActiveStore.CONSUL and not has_mode:
            # The Consul servers may have no leader during the cutover.
            forwarded = replace(forwarded, target=with_flag(forwarded.target, "stale"))
        return await self._send(self._datacenter, forwarded, incoming.index)

    async def _forward_to_datacenter(
        self, datacenter: str, incoming: _ClientRequest
    ) -> HandlerResult:
        index = incoming.index if incoming.is_read else 0
        forwarded = replace(await self._build_request(incoming), remote_datacenter=datacenter)
        response = await self._send(datacenter, forwarded, index)
        if response is None:
            raise ApiError(500, "The agent is shutting down")
        return response

    async def _send(self, datacenter: str, forwarded: ConsulRequest, index: int) -> Response | None:
        """Send a request to Consul. Return None if it was a blocking query that was interrupted.

        Raises:
            ApiError: 500 if no Consul server responded, or 400 if Consul redirects a write.
        """
        try:
            response = await self._clients[datacenter].send(forwarded, index)
        except ConsulUnreachableError as error:
            raise ApiError(500, f"No known Consul servers: {error}") from error
        except ConsulOutcomeUnknownError as error:
            raise ApiError(500, f"rpc error making call: {error}") from error
        if response is not None and response.status == 301 and forwarded.method not in READS:
            # Consul normalizes the path after decoding it, so it also redirects `a%2F%2Fb`.
            raise ApiError(
                400,
                "Nothing was written: Consul serves this request, and redirects it to a path that "
                "could name another key or ID. Correct the path",
            )
        return response

    async def _wait_for_active_store(self) -> ActiveStore:
        """Wait for any cutover or rollback to finish, and return the authoritative store.

        Raises:
            ApiError: 500 if the store cannot be determined, or Consul has no leader after a
                rollback.
        """
        active = await self._active_store.wait_settled()
        if active is None and self._active_store.is_starting:
            raise ApiError(
                500,
                "The store was rolled back to Consul, but the Consul servers have no leader. Run "
                "`svcmesh migrate status` for next steps",
            )
        if active is None:
            raise ApiError(
                500,
                "This agent cannot reach the svcmesh servers to learn the outcome of a store "
                "cutover or rollback, so it does not know which store is authoritative. Run "
                "`svcmesh migrate status` for next steps",
            )
        return active

    async def _build_request(self, incoming: _ClientRequest) -> ConsulRequest:
        request, path = incoming.request, incoming.path
        if unsupported := OWN_PARAMETERS.intersection(incoming.params):
            raise ApiError(501, f"Consul serves this request, and has no ?{min(unsupported)}")
        headers = {
            name: value
            for name, value in request.headers.items()
            if name in FORWARDED_HEADERS or name.startswith("x-consul-")
        }
        headers.pop(TOKEN_HEADER.lower(), None)
        headers[TOKEN_HEADER] = incoming.secret or self._default_token() or ANONYMOUS
        if path.endswith("/execute"):
            headers[CLIENT_HEADER] = request.headers.get(CLIENT_HEADER.lower(), request.remote)
        waits_s, body = 0.0, b""
        if path == SNAPSHOT:
            waits_s = SNAPSHOT_S
        elif incoming.index:
            waits_s = self._wait(incoming.params) * WAIT_SPREAD
        if not incoming.is_read:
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
    """Add `node_name` to a session creation body that does not specify a node."""
    try:
        session = json.loads(body or b"{}")
    except ValueError:
        return body  # let Consul report the error
    if not isinstance(session, dict | None):
        return body
    given = (session or {}).items()
    if any(name.lower() == "node" and value is not None for name, value in given):
        return body
    # Other null fields stay, because a null list of checks differs from an omitted one.
    others = {name: value for name, value in given if name.lower() != "node"}
    return json.dumps({"Node": node_name, **others}).encode()
