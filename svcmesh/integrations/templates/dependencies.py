"""Watches the API requests that templates depend on, with blocking queries."""

import asyncio
import logging
from collections.abc import Callable, Set
from random import Random
from typing import Any, Final, NamedTuple

from svcmesh.client.errors import (
    ClientClosedError,
    ClientError,
    InvalidResponseError,
    RequestRefusedError,
)
from svcmesh.client.transport import JsonResponse, Transport
from svcmesh.client.watches import BlockingQuery, WatchConfig

logger = logging.getLogger("svcmesh.template")

CONFIG: Final = WatchConfig(poll_s=1.0, retry_s_max=2.0)
"""A response without an index to block on is polled.

The agent is local, so frequent retries are cheap and pick up changes soon after it returns.
"""
CALL_S: Final = 15.0
"""An agent that has just started may take 10 s to respond while it discovers its peers."""


class Dependency(NamedTuple):
    """A GET request to the agent's API whose result a template uses."""

    path: str
    query: tuple[tuple[str, str], ...] = ()
    is_optional: bool = False
    """Whether the file does not depend on the result, which is then None if the request fails."""


class DependencyCache:
    """Caches the latest result of each dependency, and watches it for changes."""

    def __init__(self, transport: Transport, on_change: Callable[[], None]) -> None:
        """Create the cache. `on_change` is called when a result changes or starts to fail."""
        self._transport, self._on_change = transport, on_change
        self._rng = Random()
        self._known: dict[Dependency, Any] = {}
        self._tasks: dict[Dependency, asyncio.Task[None]] = {}
        self.failures: dict[Dependency, ClientError] = {}
        """The error of each dependency that is currently failing."""

    def get(self, dependency: Dependency) -> tuple[Any, bool]:
        """Return a dependency's value and whether it has been fetched, and start watching it.

        A fetched value of None means that the key does not exist.
        """
        if dependency not in self._tasks:
            self._tasks[dependency] = asyncio.create_task(self._follow(dependency))
        return self._known.get(dependency), dependency in self._known

    def retain_only(self, needed: Set[Dependency] = frozenset()) -> None:
        """Stop watching all dependencies except those in `needed`."""
        for dependency in self._tasks.keys() - needed:
            self._tasks.pop(dependency).cancel()
            self._known.pop(dependency, None)
            self.failures.pop(dependency, None)

    async def _follow(self, dependency: Dependency) -> None:
        query = BlockingQuery(
            self._transport,
            dependency.path,
            dependency.query,
            _whole,
            CONFIG,
            call_timeout_s=CALL_S,
            rng=self._rng,
        )
        while True:
            try:
                value, _ = await query.ask()
            except ClientClosedError:
                return
            except ClientError as error:
                if dependency.is_optional:
                    if dependency not in self._known:
                        self._known[dependency] = None
                        self._on_change()
                    if isinstance(error, RequestRefusedError) and error.is_final:
                        return
                    continue
                # An error is not an empty result, so keep the cached value.
                if dependency not in self.failures:
                    logger.warning("%s: %s", dependency.path, error)
                    self.failures[dependency] = error
                    self._on_change()
                continue
            self.failures.pop(dependency, None)
            if dependency not in self._known or value != self._known[dependency]:
                self._known[dependency] = value
                self._on_change()


def _whole(answer: JsonResponse) -> Any:  # noqa: ANN401 -- as the agent's API has it
    if not answer.is_complete:
        raise InvalidResponseError("the agent does not know the whole catalog yet")
    return answer.value
