"""Questions to Consul's servers that wait for a change.

Without HTTPS each takes a connection, of which Consul's servers give one address two hundred. So
equal ones are asked once, and what has no place is asked again and again.
"""

import asyncio
from contextlib import suppress
from random import Random
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.lib.golang.formats import parse_uint
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.servers import ConsulServers
from svcmesh.migration.coexistence.url_rewrite import without
from svcmesh.net.http.messages import Response

INDEX_HEADER: Final = "x-consul-index"
WAIT_SPREAD: Final = 17 / 16
"""A blocking query may wait longer by a sixteenth."""
POLL_S: Final = 2.0
"""Between two questions for what has no place to wait."""


class _Asked(Struct, eq=False):
    task: asyncio.Task[Response]
    clients: int = 0


class ConsulBlockingQueries:
    """Has questions answered that may wait."""

    def __init__(self, servers: ConsulServers, rng: Random) -> None:
        """`rng` spreads what is asked again."""
        self._servers, self._rng = servers, rng
        self._loop = asyncio.get_running_loop()
        self._asked: dict[tuple[str, frozenset[tuple[str, str]]], _Asked] = {}

    def end(self) -> None:
        """Wait for nothing any more: who does is told so, now."""
        for asked in self._asked.values():
            asked.task.cancel()

    async def ask(self, question: ConsulRequest, index: int) -> Response | None:
        """The answer, once it is above `index` if that is not 0; None: `end` was called.

        Raises:
            ConsulUnreachableError: Nobody can be asked.
        """
        if not index:
            return await self._servers.ask(question)
        key = (question.target, frozenset(question.headers.items()))
        asked = self._asked.get(key)
        if asked is None:
            task = self._loop.create_task(self._answer(question, index))
            asked = self._asked[key] = _Asked(task)
        asked.clients += 1
        try:
            # Others wait for it, too, when this client hangs up.
            return await asyncio.shield(asked.task)
        except asyncio.CancelledError:
            own = asyncio.current_task()
            if own is None or own.cancelling():
                raise
            return None
        finally:
            asked.clients -= 1
            if not asked.clients:
                # At once: whoever asks next is not to wait for what has ended.
                del self._asked[key]
                asked.task.cancel()

    async def _answer(self, question: ConsulRequest, index: int) -> Response:
        if self._servers.may_wait:
            return await self._servers.ask(question)
        ends_at = self._loop.time() + question.waits_s
        again = replace(question, target=without(question.target, "index", "wait"), waits_s=0.0)
        while True:
            response = await self._servers.ask(again)
            left_s = ends_at - self._loop.time()
            if response.status != 200 or index_of(response) != index or left_s <= 0:
                return response
            await asyncio.sleep(min(left_s, POLL_S * self._rng.uniform(0.75, 1.25)))


def index_of(answer: Response) -> int:
    """What an answer has for who waits for another one; 0: nothing."""
    with suppress(ValueError):
        for name, text in answer.headers.items():
            if name.lower() == INDEX_HEADER:
                return parse_uint(text)
    return 0
