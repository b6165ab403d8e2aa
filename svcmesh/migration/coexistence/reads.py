"""What the agent itself reads in data centers that are Consul's: for DNS, and for queries.

Others are asked as ever (`cluster/wan/rpc.py`). Whoever calls them need not know which are which.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from random import Random
from typing import Final
from urllib.parse import urlencode

from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.cluster.wan.rpc import Calls
from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.active_store import ActiveStoreTracker
from svcmesh.migration.coexistence.blocking import WAIT_SPREAD, ConsulBlockingQueries
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.servers import ConsulServers
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import Body
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

NO_PATH: Final = "No path to datacenter"
NOT_FOUND: Final = 404

Method = Callable[[str, Body], Awaitable[Body]]
"""Answers a call by what Consul's servers say: the data center, and the body."""


class ConsulReads:
    """Reads from Consul's servers, of ours or of other data centers."""

    def __init__(
        self,
        datacenter: str,
        servers: Mapping[str, ConsulServers],
        counting: ActiveStoreTracker,
        default_token: Callable[[], str],
        rng: Random,
    ) -> None:
        """`datacenter` is ours; `servers` are by data center."""
        self._datacenter, self._counting = datacenter, counting
        self._default_token = default_token
        self._waiting = {name: ConsulBlockingQueries(one, rng) for name, one in servers.items()}

    def close(self) -> None:
        """Wait for nothing any more."""
        for waiting in self._waiting.values():
            waiting.end()

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever others may have to be asked about our data center."""
        self._counting.listen(on_change)

    def is_ours(self, datacenter: str) -> bool:
        """Whether it is the agent's own."""
        return datacenter == self._datacenter

    def is_consuls(self, datacenter: str) -> bool:
        """Whether Consul's servers are asked about a data center."""
        return not self._counting.is_ours or (
            datacenter != self._datacenter and datacenter in self._waiting
        )

    async def read(
        self,
        datacenter: str,
        path: str,
        parameters: Mapping[str, str | Sequence[str]] | None = None,
        *,
        index: int = 0,
        wait_s: float = 0.0,
        client: str = "",
        is_stale: bool = True,
    ) -> Response:
        """Ask for whoever makes this call; an answer with status 200 or 404.

        Args:
            datacenter: In lower case.
            path: Escaped.
            parameters: What else is said.
            index: Wait until there is another answer than the one with this index.
            wait_s: For how long.
            client: The address that the answer is for.
            is_stale: Whether a server may answer that does not know the latest yet.

        Raises:
            NoPathError, UnreachableError: There is none.
        """
        by_ours = not self._counting.is_ours
        said: dict[str, str | Sequence[str]] = {"stale": ""} if is_stale else {}
        said |= parameters or {}
        if by_ours and datacenter != self._datacenter:
            said["dc"] = datacenter
        if index:
            said |= {"index": str(index), "wait": f"{wait_s:g}s"}
        headers = {"X-Consul-Token": TOKEN.get() or self._default_token() or ANONYMOUS}
        if client:
            headers["X-Forwarded-For"] = client
        question = ConsulRequest(
            "GET",
            f"{path}?{urlencode(said, doseq=True)}",
            headers,
            waits_s=wait_s * WAIT_SPREAD if index else 0.0,
        )
        asked = self._waiting[self._datacenter if by_ours else datacenter]
        try:
            response = await asked.ask(question, index)
        except SvcmeshError as error:
            raise UnreachableError from error
        if response is None:
            raise UnreachableError
        if response.status not in (200, NOT_FOUND):
            text = response.body.decode("utf-8", "replace").strip()
            refusal = SvcmeshError(f"{response.status} {text[:200]}")
            raise (NoPathError if NO_PATH in text else UnreachableError) from refusal
        return response


class GuestCalls:
    """Calls to other data centers, of which some are Consul's."""

    def __init__(self, remote: Calls, reads: ConsulReads, methods: Mapping[str, Method]) -> None:
        """`methods` are those that can be answered by what Consul's servers say."""
        self._remote, self._reads, self._methods = remote, reads, methods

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
        if method in self._methods and self._reads.is_consuls(datacenter.lower()):
            return await self._methods[method](datacenter.lower(), body)
        if self._reads.is_ours(datacenter.lower()):
            # Its store has moved in this moment: whoever asks again is answered here.
            raise UnreachableError
        return await self._remote.call(
            datacenter, method, body, timeout_s=timeout_s, is_write=is_write, waits_s=waits_s
        )
