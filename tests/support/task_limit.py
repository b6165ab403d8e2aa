"""Imitates a process that has reached its limit on tasks, such as systemd's `TasksMax`."""

import threading
from contextlib import contextmanager
from unittest.mock import patch


@contextmanager
def at_task_limit():
    """Make `Thread.start` fail in the block. Yield a mock that counts the attempts."""
    error = RuntimeError("can't start new thread")
    with patch.object(threading.Thread, "start", side_effect=error) as start:
        yield start
