"""Completion callbacks for operations that run without a task, and adapters to futures."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from svcmesh.lib.loop.cycles import without_tracebacks

logger = logging.getLogger("loop")

Done = Callable[[Any], None]
"""A callback that is called once, with an operation's result or its `SvcmeshError`."""


def invoke_callback(done: Done, outcome: object) -> None:
    """Call `done(outcome)`, logging any exception so that the caller's other work continues."""
    try:
        done(outcome)
    except Exception:
        # A bug in one callback must not affect other operations.
        logger.exception("unexpected error in a completion callback")


def resolve_future(future: asyncio.Future[Any], outcome: object) -> None:
    """Complete a future with a result or an exception, unless the future is already done."""
    if future.done():
        return
    if isinstance(outcome, BaseException):
        future.set_exception(without_tracebacks(outcome))
    else:
        future.set_result(outcome)


def retrieve_exception(future: asyncio.Future[Any]) -> None:
    """Mark a finished future's exception as retrieved, so that asyncio does not log it."""
    if not future.cancelled():
        future.exception()


def callback_to_future(start: Callable[[Done], None]) -> asyncio.Future[Any]:
    """Start a callback-based operation and return a future for its outcome."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    start(lambda outcome: resolve_future(future, outcome))
    return future
