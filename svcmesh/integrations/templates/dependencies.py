"""What templates ask the agent, and its answers, each followed by a blocking query."""

import asyncio
import logging
from collections.abc import Callable, Set
from random import Random
from typing import Any, Final, NamedTuple

from svcmesh.client.errors import BadAnswerError, ClientClosedError, ClientError
from svcmesh.client.transport import JsonAnswer, Transport
from svcmesh.client.watches import BlockingQuery, WatchConfig

logger = logging.getLogger("svcmesh.template")

CONFIG: Final = WatchConfig(poll_s=1.0, retry_s_max=2.0)
"""A key that is not there has no index to wait for. An agent that is away is that of this host: it
may be asked often, and what has changed meanwhile should not wait."""
CALL_S: Final = 15.0
"""An agent that has just started may answer after 10: until then it looks for others."""


class Dependency(NamedTuple):
    """One GET of the agent's API."""

    path: str
    query: tuple[tuple[str, str], ...] = ()


class DependencyCache:
    """The latest answer to every question that was asked, from then on."""

    def __init__(self, transport: Transport, on_change: Callable[[], None]) -> None:
        """`on_change` is called with every new answer, and when a first one fails to come."""
        self._transport, self._on_change = transport, on_change
        self._rng = Random()
        self._known: dict[Dependency, Any] = {}
        self._tasks: dict[Dependency, asyncio.Task[None]] = {}
        self.failures: dict[Dependency, ClientError] = {}
        """Why there is no new answer."""

    def get(self, question: Dependency) -> tuple[Any, bool]:
        """The answer, and whether there is one yet. None: there is no such key."""
        if question not in self._tasks:
            self._tasks[question] = asyncio.create_task(self._follow(question))
        return self._known.get(question), question in self._known

    def forget_others(self, asked: Set[Dependency] = frozenset()) -> None:
        """Follow only these any more; nothing, by default."""
        for question in self._tasks.keys() - asked:
            self._tasks.pop(question).cancel()
            self._known.pop(question, None)
            self.failures.pop(question, None)

    async def _follow(self, question: Dependency) -> None:
        asked = BlockingQuery(
            self._transport, *question, _whole, CONFIG, call_timeout_s=CALL_S, rng=self._rng
        )
        while True:
            try:
                value, _ = await asked.ask()
            except ClientClosedError:
                return
            except ClientError as error:
                # No answer is not "nobody": what is known stays.
                if question not in self.failures:
                    logger.warning("%s: %s", question.path, error)
                    self.failures[question] = error
                    self._on_change()
                continue
            self.failures.pop(question, None)
            if question not in self._known or value != self._known[question]:
                self._known[question] = value
                self._on_change()


def _whole(answer: JsonAnswer) -> Any:  # noqa: ANN401 -- as the agent's API has it
    if not answer.is_whole:
        raise BadAnswerError("the agent does not know the whole catalog yet")
    return answer.value
