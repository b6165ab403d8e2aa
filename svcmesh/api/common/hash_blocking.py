"""Blocking queries for data that has no catalog index, such as members and leaders.

The index is a hash of the response, so a query blocks until the response changes. The handler is
polled every `POLL_INTERVAL_S` seconds, and sooner after a catalog change.
"""

import asyncio
import zlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from svcmesh.acl.deferred_authorizer import IS_DECIDING, decided
from svcmesh.api.common.authorization import reauthorize
from svcmesh.api.common.blocking import ReadService
from svcmesh.api.common.parameters import wait_options
from svcmesh.api.components import Call, Handler
from svcmesh.catalog.view.topics import CHECKS, INSTANCES, NODES
from svcmesh.net.http.messages import Response

POLL_INTERVAL_S: Final = 1.0
SETTLE_S: Final = 0.1
"""The delay between a catalog change and the next poll, so that related changes can arrive."""
POLL_INTERVAL_S_MIN: Final = 0.7
"""Limits polling after changes, since a busy catalog changes a thousand times a second."""

INDEX: Final = "X-Consul-Index"


def with_hash_blocking(
    reads: ReadService,
    handler: Callable[[Call], Awaitable[Response]],
    *,
    rest_s: Callable[[Call], float] | None = None,
) -> Handler:
    """Wrap `handler` to support blocking queries, using a hash of its response as the index.

    A handler whose body differs on every call must set `X-Consul-Index` itself. For an expensive
    handler, `rest_s` returns how much longer a blocking query waits before each poll.
    """

    async def handle(call: Call) -> Response:
        known_index, wait_s = wait_options(call)
        loop = asyncio.get_running_loop()
        deadline_at = loop.time() + wait_s
        while True:
            if known_index and rest_s is not None and (extra_s := rest_s(call)) > 0:
                await reads.waiting.next_change((), min(loop.time() + extra_s, deadline_at))
                await _step(reauthorize, call)
            polled_at = loop.time()
            response = await _step(handler, call)
            index = response.headers.setdefault(INDEX, index_of(response.body))
            if index != str(known_index) or reads.waiting.is_closed or loop.time() >= deadline_at:
                return response
            next_poll_at = min(deadline_at, loop.time() + POLL_INTERVAL_S)
            if await reads.waiting.next_change((CHECKS, INSTANCES, NODES), next_poll_at):
                next_poll_at = max(loop.time() + SETTLE_S, polled_at + POLL_INTERVAL_S_MIN)
                # With no topics, only shutdown ends this wait early.
                await reads.waiting.next_change((), min(next_poll_at, deadline_at))
            await _step(reauthorize, call)

    return handle


def _step[T](run: Callable[[Call], Awaitable[T]], call: Call) -> Awaitable[T]:
    """Run one step of a query, and repeat only that step if it needs ACL decisions from Consul.

    Decisions expire while a query blocks, and repeating the whole request would restart its wait.
    """
    return decided(partial(run, call)) if IS_DECIDING.get() else run(call)


def index_of(content: bytes) -> str:
    """Return a nonzero `X-Consul-Index` value derived from a checksum of `content`."""
    return str(zlib.crc32(content) + 1)
