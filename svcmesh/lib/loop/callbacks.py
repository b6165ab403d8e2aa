"""What comes of something that has no task: told to whoever began it, or awaited after all."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

logger = logging.getLogger("loop")

Done = Callable[[Any], None]
"""Takes what has come of something, once: its answer, or the `SvcmeshError` that was met."""


def tell(done: Done, outcome: object) -> None:
    """Call it in the midst of work for others, which has to go on; if it fails, that is logged."""
    try:
        done(outcome)
    except Exception:
        # Whatever it is, it is the fault of who wanted to know.
        logger.exception("what came of something could not be delivered")


def settle(waiting: "asyncio.Future[Any]", outcome: object) -> None:
    """Give an outcome to whoever awaits it, if somebody still does."""
    if waiting.done():
        return
    if isinstance(outcome, BaseException):
        waiting.set_exception(outcome)
    else:
        waiting.set_result(outcome)


def seen(over: "asyncio.Future[Any]") -> None:
    """Look at what has failed, perhaps, as nobody else may be left to do so."""
    if not over.cancelled():
        over.exception()


def awaited(begin: Callable[[Done], None]) -> "asyncio.Future[Any]":
    """Begin something that is told to a `Done`, for somebody who awaits it."""
    waiting: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    begin(lambda outcome: settle(waiting, outcome))
    return waiting
