"""Blocking queries about what no topic of the catalog tells of, such as members and leaders.

The index is a hash of the answer, so a query waits until there is another one. Changes of the
catalog make us look at once, anything else within `LOOK_S`.
"""

import asyncio
import zlib
from collections.abc import Awaitable, Callable
from typing import Final

from svcmesh.api.common.authorization import judge_again
from svcmesh.api.common.blocking import ReadService
from svcmesh.api.common.parameters import wait_options
from svcmesh.api.components import Call, Handler
from svcmesh.catalog.view.topics import CHECKS, INSTANCES, NODES
from svcmesh.net.http.messages import Response

LOOK_S: Final = 1.0
SETTLE_S: Final = 0.1
"""After a change, for those that come with it."""
PACE_S: Final = 0.7
"""Between two looks, however many changes there are: a busy catalog has a thousand a second."""

INDEX: Final = "X-Consul-Index"


def waiting(reads: ReadService, handler: Callable[[Call], Awaitable[Response]]) -> Handler:
    """Give an endpoint the parameters of blocking queries.

    A handler whose answers always differ says by a header of its own what their index is.
    """

    async def handle(call: Call) -> Response:
        wanted, wait_s = wait_options(call)
        loop = asyncio.get_running_loop()
        deadline_at = loop.time() + wait_s
        while True:
            looked_at = loop.time()
            answer = await handler(call)
            index = answer.headers.setdefault(INDEX, index_of(answer.body))
            if index != str(wanted) or reads.waiting.is_closed or loop.time() >= deadline_at:
                return answer
            look_at = min(deadline_at, loop.time() + LOOK_S)
            if await reads.waiting.next_change((CHECKS, INSTANCES, NODES), look_at):
                look_at = max(loop.time() + SETTLE_S, looked_at + PACE_S)
                # Of no topic: only closing ends this sooner.
                await reads.waiting.next_change((), min(look_at, deadline_at))
            await judge_again(call)

    return handle


def index_of(content: bytes) -> str:
    """An index that changes with the content."""
    return str(zlib.crc32(content) + 1)
