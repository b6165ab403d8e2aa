"""One log for all agents and for the steps of the test, in simulated time."""

import logging
import os

from tests.simulation.kernel.scheduler import scheduler

SUMMARY_LINES = 30

logger = logging.getLogger("test")


class ClusterLog(logging.Handler):
    def __init__(self, path):
        super().__init__()
        self.path = path
        self.lines = []
        self.tracebacks = []
        """The entries that show a bug in an agent."""
        logging.root.handlers = [self]
        logging.root.setLevel(os.environ.get("SVCMESH_LOG", "INFO").upper())

    def emit(self, record):
        host = scheduler.process.host.name if scheduler.process else ">>"
        text = f"[{record.levelname}] {record.name}: {self.format(record)}"
        self.lines.append(f"{scheduler.now:9.3f} {host} {text}")
        is_from_asyncio = record.name == "asyncio" and record.levelno >= logging.WARNING
        if record.exc_info or is_from_asyncio or record.levelno > logging.ERROR:
            self.tracebacks.append(self.lines[-1])

    def summary(self):
        """Save the log, and return its last lines and its path."""
        self.path.write_text("\n".join([*self.lines, ""]))
        return "\n".join([*self.lines[-SUMMARY_LINES:], f"The whole log: {self.path}"])
