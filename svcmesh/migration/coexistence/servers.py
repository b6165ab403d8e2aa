"""An HTTP client for a datacenter's Consul servers, with server selection and failover.

| If the server | A read | A write |
| --- | --- | --- |
| cannot be connected to | tries the next server | tries the next server |
| disconnects before responding in full | tries the next server | fails: outcome unknown |
| is slow | also tries the next server | keeps waiting |
| is at its connection limit (429) | tries the next server | tries the next server |
| has been migrated to svcmesh (421) | tries the next server | tries the next server |

If no server accepts the request, all are retried for as long as a Consul agent would retry.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from svcmesh.config.settings.consul import ConsulAddress
from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.connection import Connection, IncompleteResponseError
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.server import MISDIRECTED, ConsulServer, ConsulUnreachableError
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import OutgoingTlsPolicy

SLOW_S: Final = 2.0
"""How long to wait for a read before also sending it to the next server."""
HOLD_S: Final = 7.0
"""How long to keep retrying when no server is reachable (Consul's `rpc_hold_timeout`)."""
RETRY_S: Final = 0.1

LEADER: Final = "/v1/status/leader"
NO_LEADER: Final = (b"", b'""')

TOO_MANY: Final = 429
NOT_DONE: Final = (TOO_MANY, MISDIRECTED)


class ConsulReplacedError(ConsulUnreachableError):
    """Every address in `consul.servers` responded, but all of them now run svcmesh."""


class ConsulOutcomeUnknownError(SvcmeshError):
    """A write was sent to Consul but got no response, so it may have been applied."""


class ConsulServers:
    """Sends HTTP requests to one datacenter's Consul servers, failing over between them."""

    def __init__(
        self,
        addresses: Collection[ConsulAddress],
        rng: Random,
        *,
        rules: Callable[[], OutgoingTlsPolicy],
        datacenter: str,
        is_needed: Callable[[], bool],
    ) -> None:
        """Create the client without connecting.

        Args:
            addresses: The servers' HTTP addresses.
            rng: Shuffles the servers, which spreads agents across them.
            rules: Returns the TLS policy for `https://` addresses.
            datacenter: The Consul servers' datacenter.
            is_needed: Returns whether to keep retrying when no server is reachable.
        """
        self.counters: Counter[str] = Counter()
        self._servers = [
            ConsulServer(address, rules, datacenter, self.counters) for address in addresses
        ]
        rng.shuffle(self._servers)
        self._is_needed = is_needed
        self._loop = asyncio.get_running_loop()

    def close(self) -> None:
        """Close all connections, failing the requests in progress."""
        for server in self._servers:
            server.close_connections()

    def drop(self, host: str) -> None:
        """Close the connections to a failed host, and try its server last."""
        for server in self._servers:
            if server.address.host == host:
                server.drop()

    @property
    def can_block(self) -> bool:
        """Whether any server has capacity for another blocking query."""
        return any(server.can_block for server in self._servers)

    async def send(self, request: ConsulRequest) -> Response:
        """Send a request to the first server that accepts it, and return the response.

        Raises:
            ConsulUnreachableError: No server could be reached, or none accepted the request.
            ConsulOutcomeUnknownError: A write was sent and may or may not have been applied.
        """
        self.counters["asked"] += 1
        deadline_at = self._loop.time() + HOLD_S
        while True:
            try:
                return await self._try_each_server(request)
            except ConsulUnreachableError:
                if self._loop.time() >= deadline_at or not self._is_needed():
                    self.counters["unreachable"] += 1
                    raise
            await asyncio.sleep(RETRY_S)

    async def have_leader(self) -> bool:
        """Return whether the first server to respond reports a leader. Needs no ACL token.

        Raises:
            SvcmeshError: No server responded successfully.
        """
        response = await self.send(ConsulRequest("GET", LEADER))
        if response.status != 200:
            raise SvcmeshError(f"{LEADER}: {response.status}")
        return response.body.strip() not in NO_LEADER

    async def any_reports_leader(self) -> bool:
        """Query all servers concurrently and return whether any of them reports a leader.

        This tolerates partitioned and unresponsive servers, and returns within `SLOW_S`.
        """
        request = ConsulRequest("GET", LEADER)
        tasks = [self._loop.create_task(server.send(request, [])) for server in self._servers]
        done, pending = await asyncio.wait(tasks, timeout=SLOW_S)
        for task in pending:
            task.cancel()
        responses = [task.result() for task in done if task.exception() is None]
        return any(
            response.status == 200 and response.body.strip() not in NO_LEADER
            for response in responses
        )

    async def wait_for_leader(self) -> None:
        """Block until a Consul server reports a leader."""
        while True:
            with suppress(SvcmeshError):
                if await self.have_leader():
                    return
            await asyncio.sleep(RETRY_S)

    def _in_order(self, request: ConsulRequest) -> Sequence[ConsulServer]:
        """Return the servers in the order in which to try them, with failed servers last.

        Blocking queries go to the least loaded server. Other requests use a fixed order, so that
        successive stale reads normally reach the same server and do not go back in time.
        """
        if request.waits_s:
            return sorted(self._servers, key=lambda server: (server.is_backing_off, server.waiting))
        return sorted(self._servers, key=lambda server: server.is_backing_off)

    async def _try_each_server(self, request: ConsulRequest) -> Response:
        """Try each server in order. If one is slow, also send a repeatable request to the next."""
        remaining = [*self._in_order(request)]
        slow_s = SLOW_S if request.may_repeat and not request.waits_s else None
        tasks: dict[asyncio.Task[Response], ConsulServer] = {}
        in_flight: list[Connection] = []
        reasons: list[str] = []
        try:
            while remaining or tasks:
                # A server that has started to send a long response is not considered slow.
                if remaining and not any(connection.has_begun for connection in in_flight):
                    server = remaining.pop(0)
                    tasks[self._loop.create_task(server.send(request, in_flight))] = server
                done, _ = await asyncio.wait(
                    tasks,
                    timeout=slow_s if remaining else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                for task in done:
                    server = tasks.pop(task)
                    try:
                        response = task.result()
                    except (ConsulUnreachableError, IncompleteResponseError) as error:
                        if isinstance(error, IncompleteResponseError) and not request.may_repeat:
                            text = f"write to {server.address} has an unknown outcome: {error}"
                            raise ConsulOutcomeUnknownError(text) from error
                        reasons.append(str(error))
                        continue
                    if response.status not in NOT_DONE:
                        return response
                    if response.status == TOO_MANY:
                        body = response.body.decode("utf-8", "replace")
                        reasons.append(f"connection limit reached: {body:.200}")
        finally:
            for task in tasks:
                task.cancel()
        raise _failure(reasons)


def _failure(reasons: Sequence[str]) -> ConsulUnreachableError:
    """Build the error for a request that no server accepted.

    `reasons` has the error text from each Consul server. A host that now runs svcmesh adds none,
    so an empty list means that all servers have been replaced.
    """
    if not reasons:
        return ConsulReplacedError("all hosts in consul.servers now run svcmesh")
    return ConsulUnreachableError("; ".join(dict.fromkeys(reasons)))
