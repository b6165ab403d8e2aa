"""Lets worker threads run functions on the event loop and wait for the result."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Final

from svcmesh.errors import StorageError

LOOP_S_MAX: Final = 60.0
"""Maximum time that a thread waits for the event loop, which may have stopped."""


class OnLoop:
    """Runs calls from worker threads on the event loop on which this object was created."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._is_closed = False

    def close(self) -> None:
        """Fail all future calls, including those that are already queued."""
        self._is_closed = True

    def call[T](self, function: Callable[[], T]) -> T:
        """Run a function on the event loop and return its result. Call from a worker thread.

        Raises:
            StorageError: The server is shutting down, or the event loop did not respond in time.
        """
        future: Future[T] = Future()

        def run() -> None:
            if self._is_closed:
                future.set_exception(StorageError("this server is shutting down"))
                return
            try:
                future.set_result(function())
            # The exception is re-raised in the calling thread.
            except Exception as error:
                future.set_exception(error)

        try:
            self._loop.call_soon_threadsafe(run)
        except RuntimeError as error:
            raise StorageError("this server is shutting down") from error
        try:
            return future.result(LOOP_S_MAX)
        except TimeoutError as error:
            raise StorageError("this server is shutting down") from error

    def chunks[T](self, chunks: Iterator[T]) -> Iterator[T]:
        """Iterate over `chunks` from a worker thread, producing each item on the event loop.

        Raises:
            StorageError: The server is shutting down, or the event loop did not respond in time.
        """
        while (part := self.call(lambda: next(chunks, None))) is not None:
            yield part
