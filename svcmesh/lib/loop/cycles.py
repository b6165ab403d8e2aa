"""Prevents the reference cycles that failed connections and expected errors leave behind.

A cycle that contains a frozen object is never collected (`gc_tuning.py`). Most cycles run through
an error: its traceback refers to a frame, whose variables refer to the future that holds the error.
The simulated scenario `test_abandoned_requests` finds new ones.
"""

import traceback
from asyncio import BaseEventLoop, selector_events
from collections.abc import Awaitable, Callable
from functools import cache, wraps
from typing import Any, Final

from svcmesh.errors import SvcmeshError

EXPECTED_ERRORS: Final = (SvcmeshError, OSError)
"""The errors that show no bug, and so need no traceback. `OSError` includes `TimeoutError`."""


def without_tracebacks[E: BaseException](error: E) -> E:
    """Remove the tracebacks of an error and its causes, if it is expected, and return it."""
    chain: list[BaseException] = [error] if isinstance(error, EXPECTED_ERRORS) else []
    for link in chain:
        link.__traceback__ = None
        for cause in link.__cause__, link.__context__:
            if cause is not None and cause not in chain:
                chain.append(cause)
    return error


@cache
def prevent_asyncio_cycles() -> None:
    """Make asyncio free all future connections of this process when they fail or close.

    This covers every listener and every dialed connection, including those of libraries. Without
    it, a failed TLS handshake keeps its buffers, and an aborted transport refers to itself.
    """
    for name in ("connect_accepted_socket", "create_connection", "start_tls"):
        setattr(BaseEventLoop, name, _clearing_frames(getattr(BaseEventLoop, name)))

    # Any: these names are private to asyncio, so a later Python may lack them.
    transport_type: Any = getattr(selector_events, "_SelectorSocketTransport", None)
    call_connection_lost = getattr(transport_type, "_call_connection_lost", None)
    if call_connection_lost is None:
        return

    def release(transport: Any, error: Exception | None) -> None:  # noqa: ANN401 -- see above
        transport._read_ready_cb = None
        call_connection_lost(transport, error)

    transport_type._call_connection_lost = release


def _clearing_frames[**P, T](connect: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]:
    """Wrap `connect`, so that its errors keep their tracebacks but not its local variables."""

    @wraps(connect)
    async def wrapped(*arguments: P.args, **options: P.kwargs) -> T:
        try:
            return await connect(*arguments, **options)
        except OSError as error:
            traceback.clear_frames(error.__traceback__)
            raise

    return wrapped
