"""Consul's servers, asked over HTTP: which one, and what follows when it does not answer.

| the server | a read | a write |
| --- | --- | --- |
| cannot be connected to | the next one is asked | the next one is asked |
| hangs up, or its answer breaks off | the next one is asked | may have been done: an error |
| is slow | the next one is asked as well | is waited for |
| takes no more connections (429) | the next one is asked | the next one is asked |
| is svcmesh's by now (421) | the next one is asked | the next one is asked |

When nobody has taken it, all are tried again for as long as Consul's agents would.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from svcmesh.config.settings.consul import ConsulAddress
from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.connection import BrokenError, Connection
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.server import MISDIRECTED, ConsulServer, ConsulUnreachableError
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import OutgoingTlsPolicy

SLOW_S: Final = 2.0
"""What a server gets for a read before the next one is asked as well."""
HOLD_S: Final = 7.0
"""So long it is tried to reach anybody (Consul's `rpc_hold_timeout`)."""
AGAIN_S: Final = 0.1

LEADER: Final = "/v1/status/leader"
NOBODY: Final = (b"", b'""')

TOO_MANY: Final = 429
NOT_DONE: Final = (TOO_MANY, MISDIRECTED)


class ConsulReplacedError(ConsulUnreachableError):
    """All of them answer, and are svcmesh's by now."""


class ConsulSilentError(SvcmeshError):
    """A write was sent, and nobody says whether it was done."""


class ConsulServers:
    """Asks them. `close` ends all that is under way."""

    def __init__(
        self,
        addresses: Collection[ConsulAddress],
        rng: Random,
        *,
        rules: Callable[[], OutgoingTlsPolicy] = OutgoingTlsPolicy,
        datacenter: str = "",
        is_needed: Callable[[], bool] = lambda: True,
    ) -> None:
        """Ask nobody yet.

        Args:
            addresses: Where they are.
            rng: Spreads guests over the servers.
            rules: How those are asked whose address begins with https://.
            datacenter: Theirs.
            is_needed: Whether it is worth while to try again when nobody can be reached.
        """
        self.counters: Counter[str] = Counter()
        self._servers = [ConsulServer(one, rules, datacenter, self.counters) for one in addresses]
        rng.shuffle(self._servers)
        self._is_needed = is_needed
        self._loop = asyncio.get_running_loop()

    def close(self) -> None:
        """Hang up everywhere."""
        for server in self._servers:
            server.hang_up()

    def drop(self, host: str) -> None:
        """A host has failed: no answer will come from there."""
        for server in self._servers:
            if server.address.host == host:
                server.drop()

    @property
    def may_wait(self) -> bool:
        """Whether one more question can wait for a change at one of them."""
        return any(one.has_room for one in self._servers)

    async def ask(self, question: ConsulRequest) -> Response:
        """Have one of them answer.

        Raises:
            ConsulUnreachableError: Nobody can be reached. Nothing was done.
            ConsulSilentError: It is a write, and may have been done.
        """
        self.counters["asked"] += 1
        ends_at = self._loop.time() + HOLD_S
        while True:
            try:
                return await self._ask_in_turn(question)
            except ConsulUnreachableError:
                if self._loop.time() >= ends_at or not self._is_needed():
                    self.counters["unreachable"] += 1
                    raise
            await asyncio.sleep(AGAIN_S)

    async def have_leader(self) -> bool:
        """Whether one of them leads the others. That is told without a token.

        Raises:
            SvcmeshError: Nobody says.
        """
        response = await self.ask(ConsulRequest("GET", LEADER))
        if response.status != 200:
            raise SvcmeshError(f"{LEADER}: {response.status}")
        return response.body.strip() not in NOBODY

    async def know_leader(self) -> bool:
        """Whether any of them knows one, as who is cut off does not; soon, whoever is silent."""
        question = ConsulRequest("GET", LEADER)
        tasks = [self._loop.create_task(one.ask(question, [])) for one in self._servers]
        done, silent = await asyncio.wait(tasks, timeout=SLOW_S)
        for task in silent:
            task.cancel()
        answers = [task.result() for task in done if task.exception() is None]
        return any(one.status == 200 and one.body.strip() not in NOBODY for one in answers)

    async def wait_for_leader(self) -> None:
        """Return when one of them leads the others."""
        while True:
            with suppress(SvcmeshError):
                if await self.have_leader():
                    return
            await asyncio.sleep(AGAIN_S)

    def _in_order(self, question: ConsulRequest) -> Sequence[ConsulServer]:
        """Whom to ask first: always the same, for who asks for old data does not want older."""
        if question.waits_s:
            return sorted(self._servers, key=lambda one: (one.is_away, one.waiting))
        return sorted(self._servers, key=lambda one: one.is_away)

    async def _ask_in_turn(self, question: ConsulRequest) -> Response:
        """Ask one after the other; when one is slow, the next as well, where that does no harm."""
        left = [*self._in_order(question)]
        slow_s = SLOW_S if question.may_repeat and not question.waits_s else None
        tasks: dict[asyncio.Task[Response], ConsulServer] = {}
        asked: list[Connection] = []
        refused: Response | None = None
        why = ""
        try:
            while left or tasks:
                # Who sends a long answer is not slow.
                if left and not any(one.has_begun for one in asked):
                    server = left.pop(0)
                    tasks[self._loop.create_task(server.ask(question, asked))] = server
                done, _ = await asyncio.wait(
                    tasks,
                    timeout=slow_s if left else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                for task in done:
                    server = tasks.pop(task)
                    try:
                        response = task.result()
                    except (ConsulUnreachableError, BrokenError) as error:
                        if isinstance(error, BrokenError) and not question.may_repeat:
                            text = f"{server.address} may have done it or not: {error}"
                            raise ConsulSilentError(text) from error
                        why = str(error)
                        continue
                    if response.status not in NOT_DONE:
                        return response
                    refused = response
        finally:
            for task in tasks:
                task.cancel()
        raise _failure(refused, why)


def _failure(refused: Response | None, why: str) -> ConsulUnreachableError:
    """Why nobody has done it: the last refusal, and what else has happened."""
    if refused is not None and refused.status == MISDIRECTED and not why:
        return ConsulReplacedError("all of consul.servers are svcmesh's")
    if refused is not None and refused.status == TOO_MANY:
        why = f"they take no more: {refused.body.decode('utf-8', 'replace'):.200}"
    return ConsulUnreachableError(why)
