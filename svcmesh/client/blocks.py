"""Makes sure that each `with` block of the blocking client is left exactly once.

The caller of `with client.lock(...)` can be interrupted at any moment, even after the loop thread
has acquired the lock and before the caller has learned of it. Python then calls no `__exit__`, and
the lock would be renewed forever. So the loop thread owns the entered lock, semaphore or
registration, and the caller only asks it to enter and to leave.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, cast

from svcmesh.client.asynchronous import AsyncClient
from svcmesh.client.errors import ClientClosedError, LockLostError
from svcmesh.client.locks import Lock
from svcmesh.client.loop_thread import ClientLoop, LoopThread


class Block[T]:
    """One use of an async context manager on the loop thread.

    Call `enter` and then `leave`. If either raises any exception, call `abandon`. In both `leave`
    and `abandon`, `error` is the exception that ended the block.
    """

    def __init__(
        self, owner: LoopThread, create: Callable[[AsyncClient], AbstractAsyncContextManager[T]]
    ) -> None:
        self._owner, self._loop, self._create = owner, owner.started(), create
        self._context: AbstractAsyncContextManager[T] | None = None
        """Set from the end of entering until the start of leaving."""
        self._entering: asyncio.Task[T] | None = None
        self._leaving: asyncio.Task[None] | None = None

    # -- called by the program's threads ----------------------------------------------------

    def enter(self) -> T:
        return self._loop.run(self._enter_and_wait())

    def leave(self, error: BaseException | None) -> None:
        """Leave the context and wait for that. A forked child leaves nothing."""
        if self._loop.is_inherited:
            return
        if not self._loop.can_wait:  # for example, when an unfinished generator is finalized
            self.abandon(error)
            return
        context = cast(object, self._context)
        was_held = isinstance(context, Lock) and context.is_held
        try:
            self._owner.run(self._leave_and_wait(error))
        except ClientClosedError:
            self._leave_after_close(error)
        except LockLostError:
            # Another thread may have closed the client just after the block had ended.
            if not was_held:
                raise

    def abandon(self, error: BaseException | None) -> None:
        """Leave in the background, if the context has been entered or is still being entered."""
        self._loop.call_soon(lambda: self._start_leaving(error))

    def _leave_after_close(self, error: BaseException | None) -> None:
        """Release a lock on a temporary loop, because the client's own loop has been stopped.

        Closing the client could not release the lock, because the block was still running. A
        registration is not ended here: without heartbeats, it expires.
        """
        if not isinstance(cast(object, self._context), Lock):
            return
        self._loop.stop()  # Another thread may still be closing the client.
        self._loop, self._leaving = ClientLoop(self._loop.client), None
        try:
            # If no thread can start, as at the limit on tasks, the lock expires instead.
            with suppress(RuntimeError, OSError):
                self._loop.start()
            if self._loop.is_started:
                with suppress(LockLostError):  # It would only report that the client was closed.
                    self._loop.run(self._leave_and_wait(error))
        except BaseException:
            self._loop.stop_soon()  # The release continues in the background.
            raise
        self._loop.close()

    # -- called by the loop's thread --------------------------------------------------------

    async def _enter_and_wait(self) -> T:
        context = self._create(self._loop.client)
        self._entering = self._start_task(self._enter(context))
        if isinstance(cast(object, context), Lock):
            # An interruption cancels the attempt, which could otherwise wait forever.
            return await self._entering
        # A canceled request could still register the service, so finish it, and deregister later.
        return await _wait_without_canceling(self._entering)

    async def _enter(self, context: AbstractAsyncContextManager[T]) -> T:
        value = await context.__aenter__()
        self._context = context
        self._loop.open_blocks.add(self)
        return value

    async def _leave_and_wait(self, error: BaseException | None) -> None:
        await _wait_without_canceling(self._start_leaving(error))

    def _start_leaving(self, error: BaseException | None) -> asyncio.Task[None]:
        if self._leaving is None:
            self._leaving = self._start_task(self._leave(error))
        return self._leaving

    async def _leave(self, error: BaseException | None) -> None:
        if self._entering is not None and not self._entering.done():
            await asyncio.wait([self._entering])
        context, self._context = self._context, None
        self._loop.open_blocks.discard(self)
        if context is not None:
            await context.__aexit__(None if error is None else type(error), error, None)

    def _start_task[R](self, coroutine: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
        """Start a task that can outlive an interrupted caller, and briefly delay `close()`."""
        task = asyncio.create_task(coroutine)
        # Retrieve the error, or asyncio would log it if the caller no longer waits for it.
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        self._loop.finish_before_stopping(task)
        return task


async def _wait_without_canceling[R](task: asyncio.Task[R]) -> R:
    """Return the result of `task`. Unlike `await task`, a canceled wait leaves the task running."""
    await asyncio.wait([task])
    return task.result()
