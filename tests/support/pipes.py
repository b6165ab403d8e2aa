"""Detect whether a process is still running, by whether it keeps a named pipe open."""

import os
from pathlib import Path


class LivenessPipe:
    """A named pipe. `is_held` is True while another process has it open for writing."""

    def __init__(self, path: Path) -> None:
        self.path = path
        os.mkfifo(path)

    def __enter__(self) -> LivenessPipe:
        self._reading = os.open(self.path, os.O_RDONLY | os.O_NONBLOCK)
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._reading)

    @property
    def is_held(self) -> bool:
        try:
            # The read returns EOF only if there are no writers.
            return os.read(self._reading, 1) != b""
        except BlockingIOError:
            return True
