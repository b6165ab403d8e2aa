"""Calls to other data centers: from any agent to a server of its own, from that to one of theirs.

| call | body | who answers it (`serving.py`) |
| --- | --- | --- |
| `dc.forward` | a request | a server, for an agent of its own: it calls a server of the target |
| `dc.call` | a request | a server, for one of another data center: it does what is asked, itself |
| `dc.settle` | [data center, request id, age in s] | either: what became of a write |
| `dc.ping` | nothing | a server: it is there |

A request is [data center, method, body, id, whether it writes, seconds that it may wait]. Who
answers `dc.call` does so itself, so a request never goes on to a third data center.

A read is sent to at most two servers, the second when the first fails or is slow. A write is sent
to one; if its connection is lost, that server is asked what became of it (`idempotency.py`), and it
is sent again only if it was not done. Whom nothing was sent to does not count. Who did not answer
is asked last for a while. Servers that have all fallen silent just now are asked again for a
moment (`server_failures.py`): one of them may only have been busy.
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

FORWARD, CALL, SETTLE = "dc.forward", "dc.call", "dc.settle"
CANCEL: Final = "dc.cancel"
"""A note: nobody waits any more for the answer of the read of this id."""

ASKED_MAX: Final = 2
"""Servers that one read is sent to."""
WRITES_MAX: Final = 2
"""How often a write is sent, if it is known not to have been done before."""
SLOW_S: Final = 1.0
"""What a server of another data center gets before another one is asked as well ..."""
SLOW_FORWARD_S: Final = 1.5
"""... and one of our own, which may have to do just that."""
WARM_SERVERS: Final = 2
"""Of each other data center: connected to before they are needed."""
AGAIN_S: Final = 0.25
"""Between two attempts to reach anybody."""
SETTLE_S_MIN: Final = 1.0
"""For finding out what became of a write, also when its time is over."""

NO_PATH: Final = "no-path"
UNREACHABLE: Final = "unreachable"
UNKNOWN: Final = "outcome-unknown"
OVERLOADED: Final = "overloaded"
REFUSED: Final = "refused"
NOT_DONE: Final = frozenset({NO_PATH, UNREACHABLE, OVERLOADED})
"""Codes of errors that say that nothing was done, and that another server may do it."""


class Request(Struct, frozen=True):
    """What is asked of another data center."""

    datacenter: str
    method: str
    body: Body
    id: bytes
    is_write: bool
    waits_s: float
    """How long it may take on purpose."""
    began_at: float

    def pack(self) -> list[Body]:
        """As the body of a call."""
        return [self.datacenter, self.method, self.body, self.id, self.is_write, self.waits_s]


class _Hop(Struct, frozen=True):
    """The next step of a request: whom to send it to, and as what."""

    method: str
    targets: Sequence[ServerAddress]
    slow_s: float


class Calls(Protocol):
    """The way to other data centers, for who calls them."""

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
        """As `DatacenterRpc.call`."""


class DatacenterRpc:
    """The way to other data centers, on every agent.

    `run` keeps connections open and notices those that are dead.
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
        """Begin; nobody is called yet.

        Args:
            pool: The connections of this agent.
            datacenter: Ours.
            node_name: Ours; it spreads agents over the servers.
            own_servers: Where alive servers of our data center take calls. Not used by a server.
            topology: A server's.
        """
        self.counters: Counter[str] = Counter()
        self._pool, self._topology = pool, topology
        self.datacenter: Final = datacenter.lower()
        """Ours, in lower case."""
        self._node_name = node_name
        self._own_servers = own_servers
        self._loop = asyncio.get_running_loop()
        self._reach = KeepaliveMonitor(pool, self._nearest, self.counters)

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
        """Call a method at a server of another data center; its answer.

        Args:
            datacenter: Its name, in any letter case.
            method: One that every server offers to other data centers.
            body: What msgpack carries.
            timeout_s: How long the answer is waited for, all attempts together.
            is_write: It changes something: it happens once, however often it has to be sent.
            waits_s: How long the callee may take on purpose, as a blocking query does.

        Raises:
            NoPathError, UnreachableError: Nothing was done.
            OutcomeUnknownError: A write may have happened or not.
            RpcError: The method's own.
        """
        request = Request(datacenter, method, body, _new_id(), is_write, waits_s, self._loop.time())
        self.counters["calls"] += 1
        ends_at = self._loop.time() + timeout_s
        for _ in range(WRITES_MAX):
            try:
                return await self.send(request, ends_at)
            except NotDoneError:
                # Only whoever made the request may send it under another id: a server that passed
                # it on might die, and nobody would know to ask for that one.
                request = replace(request, id=_new_id())
        raise UnreachableError

    async def run(self) -> None:
        """Look after connections until cancelled."""
        await self._reach.run()

    # -- sending --------------------------------------------------------------------------------

    async def send(self, request: Request, ends_at: float) -> Body:
        """Have a request answered.

        Raises:
            NotDoneError: It is a write that was sent, and has had no effect.
        """
        attempt = self._write if request.is_write else self._read
        hop = self._hop(request)
        while True:
            try:
                targets = self._reach.in_order(hop.targets)
                return await attempt(request, replace(hop, targets=targets), ends_at)
            except UnreachableError:
                is_late = self._loop.time() + AGAIN_S >= ends_at
                if is_late or not self._reach.may_return(hop.targets):
                    raise
            await asyncio.sleep(AGAIN_S)

    def _hop(self, request: Request) -> _Hop:
        """Who is next.

        Raises:
            NoPathError, UnreachableError: Nobody.
        """
        if self._topology is None:
            addresses = sorted(self._own_servers(), key=self._preference)
            if not addresses:
                raise NoServersError
            targets = [ServerAddress(address, "") for address in addresses]
            return _Hop(FORWARD, targets, SLOW_FORWARD_S)
        return _Hop(CALL, self._servers(request.datacenter), SLOW_S)

    def _servers(self, datacenter: str) -> Sequence[ServerAddress]:
        """The servers of another data center.

        Raises:
            NoPathError: There is none of this name.
        """
        wanted = datacenter.lower()
        known = () if self._topology is None else self._topology.datacenters()
        name = next((each for each in known if each.lower() == wanted), None)
        if self._topology is None or name is None or wanted == self.datacenter:
            raise NoPathError
        return [ServerAddress(server.address, name) for server in self._topology.servers(name)]

    def _nearest(self) -> Sequence[ServerAddress]:
        """The nearest servers of every other data center, which may soon be asked."""
        if self._topology is None:
            return ()
        others = [dc for dc in self._topology.datacenters() if dc.lower() != self.datacenter]
        return [place for dc in others for place in self._servers(dc)[:WARM_SERVERS]]

    def _preference(self, address: Address) -> int:
        """Another order of the servers on each agent, and always the same."""
        return crc32(f"{self._node_name} {address[0]}:{address[1]}".encode())

    async def _read(self, request: Request, hop: _Hop, ends_at: float) -> Body:
        """The first answer that comes."""
        targets = iter(hop.targets)
        asked: dict[asyncio.Task[Body], ServerAddress] = {}
        sent = 0
        failure: SvcmeshError = UnreachableError()
        try:
            while True:
                if sent < ASKED_MAX and (to := next(targets, None)) is not None:
                    asked[self._loop.create_task(self._ask(to, request, hop, ends_at))] = to
                    sent += 1
                elif not asked:
                    raise failure
                may_ask_more = sent < ASKED_MAX and len(asked) == 1
                patience_s = hop.slow_s + request.waits_s if may_ask_more else None
                done, _ = await asyncio.wait(
                    asked, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    to = asked.pop(task)
                    error = task.exception()
                    if error is None:
                        return task.result()
                    failure, was_sent = self._judge(to, error)
                    sent -= not was_sent
        finally:
            for task, to in asked.items():
                task.cancel()
                self._pool.note(to.address, CANCEL, request.id, datacenter=to.datacenter)

    def _judge(self, to: ServerAddress, error: BaseException) -> tuple[SvcmeshError, bool]:
        """What a failed read means if nobody else answers; and whether it had been sent.

        Raises:
            SvcmeshError: It is an answer.
        """
        match error:
            case RpcError(code=code) if code in NOT_DONE:
                if to.datacenter:
                    # It has just started, say. One of ours speaks of the other data center instead.
                    self._reach.note_down(to)
                return _from_rpc(error), True
            case RpcRefusedError():
                self._reach.note_down(to)
                return UnreachableError(), False
            case RpcClosedError():
                self._reach.note_down(to)
                return UnreachableError(), True
            case RpcTimeoutError():
                # It may be busy with just this: whether it is there is found out by pings.
                return UnreachableError(), True
            case RpcError():
                raise _from_rpc(error)
            case _:
                raise error

    async def _write(self, request: Request, hop: _Hop, ends_at: float) -> Body:
        """The answer of the first server that takes the request.

        Raises:
            NotDoneError: It was sent, and has had no effect.
        """
        failure: SvcmeshError = UnreachableError()
        for to in hop.targets:
            if self._loop.time() >= ends_at:
                break
            try:
                return await self._ask(to, request, hop, ends_at)
            except RpcRefusedError:
                self._reach.note_down(to)
            except (RpcClosedError, RpcTimeoutError) as error:
                if isinstance(error, RpcClosedError):
                    self._reach.note_down(to)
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
        """The answer of a write whose connection was lost.

        Raises:
            NotDoneError: It has had no effect.
            OutcomeUnknownError: Nobody can say.
        """
        self.counters["settled"] += 1
        # A server of ours may have sent it to any of theirs; another one of ours asks them all.
        others = [to for to in hop.targets if to != lost] or [lost]
        to = lost if hop.method == CALL else others[0]
        age_s = self._loop.time() - request.began_at
        left_s = max(SETTLE_S_MIN, ends_at - self._loop.time())
        try:
            body = [request.datacenter, request.id, age_s]
            return await self._reach.call(to, SETTLE, body, timeout_s=left_s)
        except RpcError as answer:
            if answer.code == VOID:
                raise NotDoneError from answer
            if answer.code not in (FORGOTTEN, UNKNOWN, NO_PATH, UNREACHABLE, "unknown-method"):
                # It was done, and refused.
                raise _from_rpc(answer) from answer
        except (RpcRefusedError, RpcClosedError, RpcTimeoutError):
            self.counters["not_settled"] += 1
        raise OutcomeUnknownError(
            f"server {lost} did not confirm the write, which may have happened: {error}"
        ) from error

    async def _ask(self, to: ServerAddress, request: Request, hop: _Hop, ends_at: float) -> Body:
        left_s = max(0.001, ends_at - self._loop.time())
        return await self._reach.use(to, hop.method, request.pack(), timeout_s=left_s)

    async def settle(
        self, datacenter: str, request_id: bytes, age_s: float, timeout_s: float
    ) -> Body:
        """Ask every server of a data center what became of a write that we have sent.

        Raises:
            RpcError: It was refused, nobody can say, or it is void: at all of them.
        """
        try:
            targets = self._servers(datacenter)
        except NoPathError as error:
            raise RpcError(NO_PATH, str(error)) from error
        body = [datacenter, request_id, age_s]
        answers = await asyncio.gather(
            *(self._reach.call(to, SETTLE, body, timeout_s=timeout_s) for to in targets),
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
            raise RpcError(VOID, "the write has not arrived anywhere and will not be done")
        raise RpcError(UNKNOWN, "not every server can say what became of the write")


class NoServersError(UnreachableError):
    """No server of our own data center is known, which could ask another one."""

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
