"""Ends the client's background tasks."""

import asyncio


async def wait_ended(task: asyncio.Task[None]) -> None:
    """Wait for a task that was canceled, and raise its error if it has failed.

    Suppressing `CancelledError` around `await task` would also hide the caller's own cancellation.
    """
    if not task.done():
        await asyncio.wait([task])
    if not task.cancelled():
        task.result()
