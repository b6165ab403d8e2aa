"""Cross-datacenter RPC: from any agent to a local server, and from there to a remote server.

| RPC | body | handled by (`serving.py`) |
| --- | --- | --- |
| `dc.forward` | a request | a local server, which calls a server in the target datacenter |
| `dc.call` | a request | a server in the target datacenter, which executes it |
| `dc.settle` | [datacenter, request ID, age in s] | either; returns the outcome of a write |
| `dc.ping` | none | any server |

A request is [datacenter, method, body, ID, is write, seconds it may block]. `dc.call` is never
forwarded, so a request cannot reach a third datacenter.

A read is sent to at most two servers, the second if the first fails or is slow. A write is sent to
one. If its connection is lost, its outcome is queried (`idempotency.py`), and it is resent only if
it was not applied. Failed connection attempts do not count toward these limits. Unresponsive
servers are tried last for a while. If all servers have only just stopped responding, they are
retried briefly (`server_failures.py`), because one may merely be busy.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, Protocol
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.cluster.wan.idempotency import FORGOTTEN, VOID
from svcmesh.cluster.wan.keepalive import KeepaliveMonitor
from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.cluster.wan.topology import Topology
from svcmesh.errors import SvcmeshError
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
from svcmesh.net.rpc.errors import NO_LEADER

FORWARD, CALL, SETTLE = "dc.forward", "dc.call", "dc.settle"
CANCEL: Final = "dc.cancel"
"""A notification that cancels the read with the given request ID."""

ASKED_MAX: Final = 2
"""The maximum number of servers that one read is sent to."""
WRITES_MAX: Final = 2
"""The maximum number of attempts for a write that is known not to have been applied."""
SLOW_S: Final = 1.0
"""How long to wait for a remote server before also sending a read to another one."""
SLOW_FORWARD_S: Final = 1.5
"""Like `SLOW_S`, for a local server, which may itself need to try a second remote server."""
WARM_SERVERS: Final = 2
"""The number of servers per remote datacenter to connect to in advance."""
RETRY_S: Final = 0.25
"""The delay between attempts while no server is reachable."""
SETTLE_S_MIN: Final = 1.0
"""The minimum timeout for querying a write's outcome, even after the write's own deadline."""

NO_PATH: Final = "no-path"
UNREACHABLE: Final = "unreachable"
UNKNOWN: Final = "outcome-unknown"
OVERLOADED: Final = "overloaded"
REFUSED: Final = "refused"
NOT_DONE: Final = frozenset({NO_PATH, UNREACHABLE, OVERLOADED})
"""Error codes meaning that the request had no effect and can be retried on another server."""


class Request(Struct, frozen=True):
    """An RPC request for a remote datacenter."""

    datacenter: str
    method: str
    body: Body
    id: bytes
    is_write: bool
    waits_s: float
    """How long the request may block, as in a blocking query."""
    began_at: float

    def pack(self) -> list[Body]:
        """Encode the request as an RPC body."""
        return [self.datacenter, self.method, self.body, self.id, self.is_write, self.waits_s]


class _Hop(Struct, frozen=True):
    """A request's next hop: the RPC method and the candidate servers."""

    method: str
    targets: Sequence[ServerAddress]
    slow_s: float


class Calls(Protocol):
    """The interface for calling RPC methods in remote datacenters."""

    async def call(
        self,
        datacenter: str,
        method: str,
        body: Body,
        *,
        timeout_s: float,
        is_write: bool = False,
        waits_s: float = 0.0,
    ) -> Body:
        """Call a method in a remote datacenter; see `DatacenterRpc.call`."""


class DatacenterRpc:
    """The client for RPCs to remote datacenters. Every agent has one.

    `run` keeps its connections open and detects dead ones.
    """

    def __init__(
        self,
        pool: RpcPool,
        *,
        datacenter: str,
        node_name: str,
        own_servers: Callable[[], Sequence[Address]],
        topology: Topology | None = None,
    ) -> None:
        """Create the client without connecting.

        Args:
            pool: This agent's RPC connections.
            datacenter: The local datacenter.
            node_name: This node's name, hashed to spread agents across servers.
            own_servers: Returns the live local servers' RPC addresses. Unused on a server.
            topology: The WAN topology on a server; None on a client agent.
        """
        self.counters: Counter[str] = Counter()
        self._pool, self._topology = pool, topology
        self.datacenter: Final = datacenter.lower()
        """The local datacenter, in lower case."""
        self._node_name = node_name
        self._own_servers = own_servers
        self._loop = asyncio.get_running_loop()
        self._keepalive = KeepaliveMonitor(pool, self._nearest, self.counters)

    async def call(
        self,
        datacenter: str,
        method: str,
        body: Body,
        *,
        timeout_s: float,
        is_write: bool = False,
        waits_s: float = 0.0,
    ) -> Body:
        """Call a method on a server in a remote datacenter and return its result.

        Args:
            datacenter: The target datacenter, case-insensitive.
            method: A method that servers offer to other datacenters.
            body: Any value that msgpack can encode.
            timeout_s: The total timeout for all attempts.
            is_write: If True, the request is applied at most once, even if it is resent.
            waits_s: How long the method may block, as in a blocking query.

        Raises:
            NoPathError, UnreachableError: The request had no effect.
            OutcomeUnknownError: A write may or may not have been applied.
            RpcError: The method returned an error.
        """
        request = Request(datacenter, method, body, _new_id(), is_write, waits_s, self._loop.time())
        self.counters["calls"] += 1
        ends_at = self._loop.time() + timeout_s
        for _ in range(WRITES_MAX):
            try:
                return await self.send(request, ends_at)
            except NotDoneError:
                # Only the originator may retry with a new ID. If a forwarding server did so and
                # then crashed, no agent would know which ID to settle.
                request = replace(request, id=_new_id())
        raise UnreachableError

    async def run(self) -> None:
        """Keep connections alive until canceled."""
        await self._keepalive.run()

    # -- sending --------------------------------------------------------------------------------

    async def send(self, request: Request, ends_at: float) -> Body:
        """Send a request toward its datacenter, and return the response.

        A client agent sends it to a local server, and a server to a remote one. `ends_at` is the
        deadline in event loop time.

        Raises:
            NotDoneError: A write was sent but had no effect.
            SvcmeshError: Any of the errors that `call` raises.
        """
        attempt = self._write if request.is_write else self._read
        hop = self._hop(request)
        while True:
            try:
                targets = self._keepalive.in_order(hop.targets)
                return await attempt(request, replace(hop, targets=targets), ends_at)
            except UnreachableError:
                is_late = self._loop.time() + RETRY_S >= ends_at
                if is_late or not self._keepalive.may_return(hop.targets):
                    raise
            await asyncio.sleep(RETRY_S)

    def _hop(self, request: Request) -> _Hop:
        """Return the servers to send `request` to: local ones on a client agent, else remote ones.

        Raises:
            NoPathError, UnreachableError: The datacenter is unknown, or no local server is known.
        """
        if self._topology is None:
            addresses = sorted(self._own_servers(), key=self._preference)
            if not addresses:
                raise NoServersError
            targets = [ServerAddress(address, "") for address in addresses]
            return _Hop(FORWARD, targets, SLOW_FORWARD_S)
        return _Hop(CALL, self._servers(request.datacenter), SLOW_S)

    def _servers(self, datacenter: str) -> Sequence[ServerAddress]:
        """Return a remote datacenter's servers. Raise NoPathError if it is unknown or local."""
        wanted = datacenter.lower()
        known = () if self._topology is None else self._topology.datacenters()
        name = next((each for each in known if each.lower() == wanted), None)
        if self._topology is None or name is None or wanted == self.datacenter:
            raise NoPathError
        return [ServerAddress(server.address, name) for server in self._topology.servers(name)]

    def _nearest(self) -> Sequence[ServerAddress]:
        """Return the nearest servers of each remote datacenter."""
        if self._topology is None:
            return ()
        others = [dc for dc in self._topology.datacenters() if dc.lower() != self.datacenter]
        return [place for dc in others for place in self._servers(dc)[:WARM_SERVERS]]

    def _preference(self, address: Address) -> int:
        """Return a sort key that gives each agent its own stable order of servers."""
        return crc32(f"{self._node_name} {address[0]}:{address[1]}".encode())

    async def _read(self, request: Request, hop: _Hop, ends_at: float) -> Body:
        """Send a read, hedging to a second server if needed, and return the first response."""
        targets = iter(hop.targets)
        pending: dict[asyncio.Task[Body], ServerAddress] = {}
        sent = 0
        failure: SvcmeshError = UnreachableError()
        try:
            while True:
                if sent < ASKED_MAX and (to := next(targets, None)) is not None:
                    pending[self._loop.create_task(self._send_to(to, request, hop, ends_at))] = to
                    sent += 1
                elif not pending:
                    raise failure
                can_hedge = sent < ASKED_MAX and len(pending) == 1
                hedge_after_s = hop.slow_s + request.waits_s if can_hedge else None
                done, _ = await asyncio.wait(
                    pending, timeout=hedge_after_s, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    to = pending.pop(task)
                    error = task.exception()
                    if error is None:
                        return task.result()
                    failure, was_sent = self._classify_failure(to, error)
                    sent -= not was_sent
        finally:
            for task, to in pending.items():
                task.cancel()
                self._pool.notify(to.address, CANCEL, request.id, datacenter=to.datacenter)

    def _classify_failure(
        self, to: ServerAddress, error: BaseException
    ) -> tuple[SvcmeshError, bool]:
        """Classify a failed read, and record that the server `to` is down if `error` shows that.

        Return the error to raise if no other server responds, and whether the read was sent.

        Raises:
            SvcmeshError: `error` is a final response that must not be retried.
        """
        match error:
            case RpcError(code=code) if code in NOT_DONE:
                if to.datacenter:
                    # The remote server may be starting. From a local server, this error describes
                    # the remote datacenter instead.
                    self._keepalive.note_down(to)
                return _from_rpc(error), True
            case RpcError(code=code) if code == NO_LEADER and to.datacenter:
                # The remote server may be cut off from its leader. It is not marked as down,
                # because it still serves stale reads and the catalog.
                return error, True
            case RpcRefusedError():
                self._keepalive.note_down(to)
                return UnreachableError(), False
            case RpcClosedError():
                self._keepalive.note_down(to)
                return UnreachableError(), True
            case RpcTimeoutError():
                # Only this request may be slow. Pings determine whether the server is down.
                return UnreachableError(), True
            case RpcError():
                raise _from_rpc(error)
            case _:
                raise error

    async def _write(self, request: Request, hop: _Hop, ends_at: float) -> Body:
        """Send a write to the first server that accepts it, and return the response.

        Raises:
            NotDoneError: The write was sent but had no effect.
            SvcmeshError: Any of the errors that `call` raises.
        """
        failure: SvcmeshError = UnreachableError()
        for to in hop.targets:
            if self._loop.time() >= ends_at:
                break
            try:
                return await self._send_to(to, request, hop, ends_at)
            except RpcRefusedError:
                self._keepalive.note_down(to)
            except (RpcClosedError, RpcTimeoutError) as error:
                if isinstance(error, RpcClosedError):
                    self._keepalive.note_down(to)
                return await self._settle(request, hop, to, error, ends_at)
            except RpcError as error:
                if error.code == VOID:
                    raise NotDoneError from error
                failure = _from_rpc(error)
                if error.code not in NOT_DONE:
                    raise failure from error
        raise failure

    async def _settle(
        self, request: Request, hop: _Hop, lost: ServerAddress, error: SvcmeshError, ends_at: float
    ) -> Body:
        """Query and return the result of a write that timed out or lost its connection.

        Raises:
            NotDoneError: The write had no effect.
            OutcomeUnknownError: The outcome cannot be determined.
            RpcError: The write was executed and returned an error.
        """
        self.counters["settled"] += 1
        # The lost local server may have used any remote server, so another one queries them all.
        others = [to for to in hop.targets if to != lost] or [lost]
        to = lost if hop.method == CALL else others[0]
        age_s = self._loop.time() - request.began_at
        left_s = max(SETTLE_S_MIN, ends_at - self._loop.time())
        try:
            body = [request.datacenter, request.id, age_s]
            return await self._keepalive.call(to, SETTLE, body, timeout_s=left_s)
        except RpcError as answer:
            if answer.code == VOID:
                raise NotDoneError from answer
            if answer.code not in (FORGOTTEN, UNKNOWN, NO_PATH, UNREACHABLE, "unknown-method"):
                # The write was executed and returned an error.
                raise _from_rpc(answer) from answer
        except (RpcRefusedError, RpcClosedError, RpcTimeoutError):
            self.counters["not_settled"] += 1
        raise OutcomeUnknownError(
            f"server {lost} did not confirm the write, which may have happened: {error}"
        ) from error

    async def _send_to(
        self, to: ServerAddress, request: Request, hop: _Hop, ends_at: float
    ) -> Body:
        left_s = max(0.001, ends_at - self._loop.time())
        return await self._keepalive.use(to, hop.method, request.pack(), timeout_s=left_s)

    async def settle(
        self, datacenter: str, request_id: bytes, age_s: float, timeout_s: float
    ) -> Body:
        """Query every server of a remote datacenter for the result of a forwarded write.

        Raises:
            RpcError: The datacenter is unknown, the write failed, its outcome is unknown, or it
                reached no server and will not be applied (`VOID`).
        """
        try:
            targets = self._servers(datacenter)
        except NoPathError as error:
            raise RpcError(NO_PATH, str(error)) from error
        body = [datacenter, request_id, age_s]
        answers = await asyncio.gather(
            *(self._keepalive.call(to, SETTLE, body, timeout_s=timeout_s) for to in targets),
            return_exceptions=True,
        )
        for answer in answers:
            if not isinstance(answer, BaseException):
                return answer
        problems = [error for error in answers if isinstance(error, BaseException)]
        for problem in problems:
            if isinstance(problem, RpcError) and problem.code not in (VOID, FORGOTTEN):
                raise problem
        if problems and all(isinstance(e, RpcError) and e.code == VOID for e in problems):
            raise RpcError(VOID, "the write did not reach any server and will not be applied")
        raise RpcError(UNKNOWN, "the write's outcome is unknown: not every server could report it")


class NoServersError(UnreachableError):
    """No local server is known that could forward the request."""

    def __init__(self) -> None:
        SvcmeshError.__init__(self, "No known Consul servers")


class NotDoneError(SvcmeshError):
    """A write that was sent has had no effect, and will have none."""


def _new_id() -> bytes:
    return secrets.token_bytes(12)


def _from_rpc(error: RpcError) -> SvcmeshError:
    match error.code:
        case "no-path":
            return NoPathError()
        case "unreachable":
            return UnreachableError()
        case "outcome-unknown":
            return OutcomeUnknownError(error.text)
        case _:
            return error
