"""The log on its way out: a thread writes it, so that nothing waits for who reads it.

Standard output is often a pipe or a socket whose reader may stop, and a disk may stand still or be
full. What waits is bounded. What has no room is lost, and the log says there how much is missing.
"""

import logging
import os
import sys
import threading
from typing import Final, Protocol

from svcmesh.lib.disk.durable import write_all
from svcmesh.lib.golang.formats import os_reason

WAITING_MAX: Final = 4 * 1024 * 1024
"""Characters that wait for one destination; a line more is lost."""
FLUSH_S: Final = 5.0
"""At the end a destination that does not take what waits is given up after so long, once."""


class Destination(Protocol):
    """Where text is written. Blocking, and for one thread."""

    def write(self, text: str) -> None:
        """Write whole lines.

        Raises:
            OSError: They are lost; the next ones may not be.
        """

    def close(self) -> None:
        """Stop writing."""


class StandardOutput:
    """The process's standard output, without Python's buffer: a thread that hangs would hold it."""

    def __init__(self) -> None:
        self._fd = os.dup(sys.stdout.fileno()) if sys.stdout else os.open(os.devnull, os.O_WRONLY)

    def write(self, text: str) -> None:
        """Write whole lines."""
        write_all(self._fd, text.encode("utf-8", "backslashreplace"))

    def close(self) -> None:
        """Stop writing."""
        os.close(self._fd)


class AsyncLogSink(logging.Handler):
    """Hands lines to a destination, in order and in the background."""

    def __init__(self, destination: Destination) -> None:
        """Begin; the destination is ours from now on."""
        super().__init__()
        self._destination = destination
        self._turn = threading.Condition()
        """For what follows, and notified when it changes."""
        self._waiting: list[str] = []
        self._waiting_size = 0
        self._overflown = 0
        """Lines that had no room behind those that wait."""
        self._is_writing = self._is_closed = self._is_given_up = False
        self.failure = ""
        """Why the last line was refused; empty if it was written."""
        self._thread = threading.Thread(target=self._work, name="log", daemon=True)
        self._thread.start()

    def emit(self, record: logging.LogRecord) -> None:
        """Take a line of the log."""
        self.say(self.format(record))

    def say(self, text: str) -> None:
        """Take a line, or several, as they are; after `close` they are lost."""
        with self._turn:
            if self._is_closed:
                return
            if self._overflown or self._waiting_size + len(text) > WAITING_MAX:
                self._overflown += 1
                return
            self._waiting.append(text)
            self._waiting_size += len(text)
            self._turn.notify_all()

    def flush(self) -> None:
        """Wait until everything is written, or `FLUSH_S` is over."""
        with self._turn:
            time_s = 0.0 if self._is_given_up else FLUSH_S
            is_done = self._turn.wait_for(lambda: not (self._waiting or self._is_writing), time_s)
            self._is_given_up = not is_done

    def close(self) -> None:
        """Write what waits, if that is possible soon, and no more."""
        self.flush()
        with self._turn:
            self._is_closed = True
            self._turn.notify_all()
        self._thread.join(0.0 if self._is_given_up else FLUSH_S)
        super().close()

    # -- on the thread ----------------------------------------------------------------------------

    def _work(self) -> None:
        refused = 0
        while True:
            with self._turn:
                self._is_writing = False
                self._turn.notify_all()
                self._turn.wait_for(lambda: self._waiting or self._is_closed)
                if not self._waiting:
                    break
                texts, self._waiting, self._waiting_size = self._waiting, [], 0
                overflown, self._overflown = self._overflown, 0
                self._is_writing = True
            if overflown:
                texts.append(self._missing(overflown))
            for text in texts:
                try:
                    if refused:
                        self._destination.write(self._missing(refused) + "\n")
                        refused = 0
                    self._destination.write(text + "\n")
                    self.failure = ""
                except OSError as error:
                    # It cannot be logged: this is the log.
                    self.failure = os_reason(error)
                    refused += 1
        self._destination.close()

    def _missing(self, count: int) -> str:
        """The line that says how many others are missing."""
        what = "%d lines are missing here: they could not be written in time"
        return self.format(
            logging.LogRecord("agent.log", logging.WARNING, __file__, 0, what, (count,), None)
        )
