"""Live log streams for `/v1/agent/monitor`, each with its own log level."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Final

from svcmesh.telemetry.logs import LEVELS, JsonFormatter, LineFormatter, set_log_level

LINES_MAX: Final = 512
"""Maximum lines queued for one reader. A reader that falls further behind is disconnected."""


class LogStream(logging.Handler):
    """A log handler that queues lines for one `/v1/agent/monitor` reader.

    Logging never waits for the reader: a reader that is too slow loses its stream. Records may come
    from any thread.
    """

    def __init__(
        self,
        level: int,
        *,
        as_json: bool,
        on_overflow: Callable[[], None],
        on_close: Callable[[LogStream], None],
    ) -> None:
        super().__init__(level)
        self._on_close = on_close
        self.setFormatter(JsonFormatter() if as_json else LineFormatter(indent=""))
        self._loop = asyncio.get_running_loop()
        self._on_overflow = on_overflow
        self._lines: deque[str] = deque()
        self._has_lines = asyncio.Event()
        self._has_overflowed = False

    def emit(self, record: logging.LogRecord) -> None:
        """Queue the record's line, or report an overflow if the queue is full."""
        if self._has_overflowed:
            return
        if len(self._lines) >= LINES_MAX:
            self._has_overflowed = True
            self._loop.call_soon_threadsafe(self._on_overflow)
            return
        self._lines.append(self.format(record))
        self._loop.call_soon_threadsafe(self._has_lines.set)

    async def lines(self) -> list[str]:
        """Wait for at least one line, then remove and return all queued lines."""
        while not self._lines:
            self._has_lines.clear()
            await self._has_lines.wait()
        lines = [*self._lines]
        for _ in lines:
            self._lines.popleft()
        return lines

    def close(self) -> None:
        self._on_close(self)
        super().close()


class LogStreams:
    """Manages the open log streams, lowering the root logger's level as far as they need.

    Invariant: the root logger's level is the lowest of the agent's level and the streams' levels.
    """

    def __init__(self) -> None:
        self._open: set[LogStream] = set()
        self._own_level = logging.NOTSET
        """The agent's own log level, saved while any stream is open."""

    def open(self, level: str, *, as_json: bool, on_overflow: Callable[[], None]) -> LogStream:
        """Open a stream of new log lines. Must be called on the event loop.

        Args:
            level: A key of `LEVELS`, case-insensitive.
            as_json: Format each line as a JSON object, as Consul does.
            on_overflow: Called once if the reader falls too far behind.

        Raises:
            KeyError: `level` is unknown.
        """
        stream = LogStream(
            LEVELS[level.upper()], as_json=as_json, on_overflow=on_overflow, on_close=self._remove
        )
        root = logging.getLogger()
        if not self._open:
            self._own_level = root.level
        self._open.add(stream)
        root.addHandler(stream)
        self._update_root_level()
        return stream

    def set_own_level(self, level: str) -> None:
        """Set the agent's log level (a key of `LEVELS`). Open streams keep their own levels."""
        set_log_level(level)
        self._own_level = logging.getLogger().level
        self._update_root_level()

    def _remove(self, stream: LogStream) -> None:
        if stream in self._open:
            self._open.remove(stream)
            logging.getLogger().removeHandler(stream)
            self._update_root_level()

    def _update_root_level(self) -> None:
        wanted = (stream.level for stream in self._open)
        logging.getLogger().setLevel(min([self._own_level, *wanted]))
