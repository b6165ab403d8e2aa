"""Writes log lines on a background thread, so that a slow destination never blocks the agent.

Standard output is often a pipe or socket whose reader can stall, and a disk can hang or fill up.
The queue is bounded. Lines that do not fit are dropped, and the log records how many.
"""

import logging
import os
import sys
import threading
from typing import Final, Protocol

from svcmesh.lib.disk.durable import write_all
from svcmesh.lib.golang.formats import os_reason

WAITING_MAX: Final = 4 * 1024 * 1024
"""Maximum characters queued for one destination. Further lines are dropped."""
FLUSH_S: Final = 5.0
"""How long a flush waits for a stalled destination.

After a timeout, flushes do not wait until one of them finds the queue empty.
"""


class Destination(Protocol):
    """A blocking log output, used by a single thread."""

    def write(self, text: str) -> None:
        """Write complete lines.

        Raises:
            OSError: These lines were lost. Later writes may succeed.
        """

    def close(self) -> None: ...


class StandardOutput:
    """Writes to standard output, bypassing Python's buffer, whose lock a hung thread would hold."""

    def __init__(self) -> None:
        self._fd = os.dup(sys.stdout.fileno()) if sys.stdout else os.open(os.devnull, os.O_WRONLY)

    def write(self, text: str) -> None:
        write_all(self._fd, text.encode("utf-8", "backslashreplace"))

    def close(self) -> None:
        os.close(self._fd)


class AsyncLogSink(logging.Handler):
    """A log handler that writes lines to a destination in order, on a background thread."""

    def __init__(self, destination: Destination) -> None:
        """Start the writer thread. The sink takes ownership of `destination`."""
        super().__init__()
        self._destination = destination
        self._condition = threading.Condition()
        """Guards the attributes below, and is notified when they change."""
        self._waiting: list[str] = []
        self._waiting_size = 0
        self._dropped = 0
        """Number of lines dropped because the queue was full."""
        self._is_writing = self._is_closed = self._is_given_up = False
        self.failure = ""
        """The error of the last write, or "" if it succeeded."""
        self._thread = threading.Thread(target=self._work, name="log", daemon=True)
        self._thread.start()

    def emit(self, record: logging.LogRecord) -> None:
        self.write_text(self.format(record))

    def write_text(self, text: str) -> None:
        """Queue text without formatting it. Text queued after `close` is discarded."""
        with self._condition:
            if self._is_closed:
                return
            if self._dropped or self._waiting_size + len(text) > WAITING_MAX:
                self._dropped += 1
            else:
                self._waiting.append(text)
                self._waiting_size += len(text)
            self._condition.notify_all()

    def flush(self) -> None:
        """Wait until all queued lines are written, for at most `FLUSH_S`."""
        with self._condition:
            time_s = 0.0 if self._is_given_up else FLUSH_S
            is_done = self._condition.wait_for(
                lambda: not (self._waiting or self._dropped or self._is_writing), time_s
            )
            self._is_given_up = not is_done

    def close(self) -> None:
        """Flush the queue, within the timeout, and stop the writer thread."""
        self.flush()
        with self._condition:
            self._is_closed = True
            self._condition.notify_all()
        self._thread.join(0.0 if self._is_given_up else FLUSH_S)
        super().close()

    # -- writer thread ----------------------------------------------------------------------------

    def _work(self) -> None:
        failed = 0
        while True:
            with self._condition:
                self._is_writing = False
                self._condition.notify_all()
                self._condition.wait_for(lambda: self._waiting or self._dropped or self._is_closed)
                if not (self._waiting or self._dropped):
                    break
                texts, self._waiting, self._waiting_size = self._waiting, [], 0
                dropped, self._dropped = self._dropped, 0
                self._is_writing = True
            if dropped:
                texts.append(self._dropped_notice(dropped))
            for text in texts:
                try:
                    if failed:
                        self._destination.write(self._dropped_notice(failed) + "\n")
                        failed = 0
                    self._destination.write(text + "\n")
                    self.failure = ""
                except OSError as error:
                    # Logging this error would go to the same failing destination.
                    self.failure = os_reason(error)
                    failed += 1
        self._destination.close()

    def _dropped_notice(self, count: int) -> str:
        """Format the log line that reports `count` dropped lines."""
        message = "%d log lines were dropped here: they could not be written in time"
        return self.format(
            logging.LogRecord("agent.log", logging.WARNING, __file__, 0, message, (count,), None)
        )
