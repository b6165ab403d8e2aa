"""The agent's log: one line an event, on standard output and wherever else the operator wants it.

Lines are `time [LEVEL] component: message`, or JSON objects with Consul's keys.
"""

import json
import logging
import os
import socket
import sys
import time
from collections import deque
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, TextIO

from svcmesh.config import AgentConfig
from svcmesh.errors import ConfigError
from svcmesh.lib.disk.durable import write_all
from svcmesh.lib.phrases import harmless
from svcmesh.telemetry.log_sinks import AsyncLogSink

LEVELS: Final = {
    "TRACE": 5,
    "DEBUG": logging.DEBUG,
    "INFO": logging.INFO,
    "WARN": logging.WARNING,
    "ERR": logging.ERROR,
    "ERROR": logging.ERROR,
}
"""Names that `log_level` accepts, in any case."""

SYSLOG_SOCKET: Final = "/dev/log"

_SHOWN: Final = {5: "TRACE", 10: "DEBUG", 20: "INFO", 30: "WARN", 40: "ERROR", 50: "ERROR"}

_SYSLOG_INFO: Final = 6
_SEVERITIES: Final = {10: 7, 20: _SYSLOG_INFO, 30: 4, 40: 3, 50: 2}
"""Syslog's, by level (RFC 5424, 6.2.1)."""


def level_name(number: int) -> str:
    """What a level is called in the log."""
    return _SHOWN.get(number, logging.getLevelName(number))


class LineFormatter(logging.Formatter):
    """`    2026-11-21T03:07:09.952Z [INFO]  agent: message`, time in UTC."""

    def __init__(self, *, indent: str = "    ") -> None:
        super().__init__()
        self._indent = indent

    def format(self, record: logging.LogRecord) -> str:
        """Render a record; a traceback follows on lines of its own."""
        at = datetime.fromtimestamp(record.created, tz=UTC)
        level = f"[{level_name(record.levelno)}]"
        # Names and errors come from other hosts; lists of errors are one line here.
        message = harmless(record.getMessage().replace("\n\t", " "), keep="")
        line = (
            f"{self._indent}{at:%Y-%m-%dT%H:%M:%S}.{at.microsecond // 1000:03d}Z "
            f"{level:<7} {record.name}: {message}"
        )
        if record.exc_info:
            line += f"\n{harmless(self.formatException(record.exc_info))}"
        return line


class JsonFormatter(logging.Formatter):
    """One JSON object a line, with the keys of Consul's."""

    def format(self, record: logging.LogRecord) -> str:
        """Render a record."""
        at = datetime.fromtimestamp(record.created, tz=UTC)
        line = {
            "@level": level_name(record.levelno).lower(),
            "@message": record.getMessage(),
            "@module": record.name,
            "@timestamp": f"{at:%Y-%m-%dT%H:%M:%S.%f}Z",
        }
        if record.exc_info:
            line["error"] = self.formatException(record.exc_info)
        return json.dumps(line)


class JournalFormatter(logging.Formatter):
    """Lines of another formatter with their priority before them, as journald reads it.

    Without it (sd-daemon(3)) all that a service writes has the same.
    """

    def __init__(self, lines: logging.Formatter) -> None:
        super().__init__()
        self._lines = lines

    def format(self, record: logging.LogRecord) -> str:
        """Render a record."""
        return with_priority(self._lines.format(record), record.levelno)


def with_priority(text: str, level: int) -> str:
    """Mark each line for journald."""
    mark = f"<{_SEVERITIES.get(level, _SYSLOG_INFO)}>"
    return "\n".join(f"{mark}{line}" for line in text.split("\n"))


def is_read_by_journal(stream: TextIO | None) -> bool:
    """Whether systemd has connected a standard stream of this process to its journal."""
    named = os.environ.get("JOURNAL_STREAM", "")
    if not named or stream is None:
        return False
    try:
        now = os.fstat(stream.fileno())
    except (OSError, ValueError):
        return False
    return named == f"{now.st_dev}:{now.st_ino}"


class Syslog(logging.Handler):
    """The system's log, by its socket. A line that it does not take at once is lost.

    Not the standard library's handler: that one waits for a system log that hangs.
    """

    def __init__(self, facility: str, path: str) -> None:
        """Connect.

        Raises:
            OSError: Nobody listens there.
        """
        # Imported here: it brings pickling and queues with it, and few agents write there.
        from logging.handlers import SysLogHandler

        self._path = path
        self._socket = self._connected()
        # Only now: what is a handler is closed at the end of the process.
        super().__init__()
        self._facility = SysLogHandler.facility_names[facility.lower()]

    def emit(self, record: logging.LogRecord) -> None:
        """Send one line."""
        severity = _SEVERITIES.get(record.levelno, _SYSLOG_INFO)
        text = f"<{self._facility << 3 | severity}>svcmesh: {self.format(record)}"
        line = text.encode("utf-8", "replace")
        try:
            self._socket.send(line)
        except BlockingIOError:
            return
        except OSError:
            self._send_anew(line)

    def close(self) -> None:
        """Disconnect."""
        self._socket.close()
        super().close()

    def _send_anew(self, line: bytes) -> None:
        """Reach a system log that was restarted."""
        with suppress(OSError):
            fresh = self._connected()
            self._socket.close()
            self._socket = fresh
            self._socket.send(line)

    def _connected(self) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            connection.setblocking(False)
            connection.connect(self._path)
        except OSError:
            connection.close()
            raise
        return connection


def set_up_logging(config: AgentConfig, console: AsyncLogSink) -> None:
    """Send every logger's lines of at least `log_level` to the console, files and syslog.

    Raises:
        ConfigError: A file cannot be made, or there is no syslog.
    """
    root = logging.getLogger()
    root.handlers = [console]
    what = config.log_file
    try:
        if config.log_file:
            files = LogFiles(
                config.log_file,
                bytes_max=config.log_rotate_bytes,
                duration_s=config.log_rotate_duration_s,
                files_max=config.log_rotate_max_files,
            )
            outlet = AsyncLogSink(files)
            outlet.name = "log_file"
            root.addHandler(outlet)
        what = SYSLOG_SOCKET
        if config.enable_syslog:
            root.addHandler(Syslog(config.syslog_facility, SYSLOG_SOCKET))
    except OSError as error:
        raise ConfigError(f"Failed to setup logging: open {what}: {error.strerror}") from error
    finally:
        for handler in root.handlers:
            handler.setFormatter(JsonFormatter() if config.log_json else LineFormatter())
        if is_read_by_journal(sys.stdout):
            assert console.formatter is not None
            console.setFormatter(JournalFormatter(console.formatter))
        set_log_level(config.log_level)


def log_failures() -> dict[str, str]:
    """Settings whose log does not take lines now, and why."""
    return {
        one.name: f"lines are lost: {one.failure}"
        for one in logging.getLogger().handlers
        if isinstance(one, AsyncLogSink) and one.name and one.failure
    }


def set_log_level(level: str) -> None:
    """Log lines of at least `level` (a key of `LEVELS`) from now on."""
    root = logging.getLogger()
    root.setLevel(LEVELS[level.upper()])
    for handler in root.handlers:
        if isinstance(handler, AsyncLogSink | Syslog):
            # They have it too: a stream of the log may want more than they do.
            handler.setLevel(root.level)
    # aiohttp and asyncio speak of single connections; an operator wants those at debug only.
    quiet = LEVELS["WARN"] if root.level > LEVELS["DEBUG"] else root.level
    for name in ("asyncio", "aiohttp"):
        logging.getLogger(name).setLevel(quiet)


# The log in files: each begins with the time in its name, and is followed by the next one.
#
# The names are Consul's: `/var/log/agent.log` becomes `/var/log/agent-<nanoseconds>.log`, and a
# folder gets `svcmesh-<nanoseconds>.log`.

DEFAULT_NAME: Final = "svcmesh"
DEFAULT_SUFFIX: Final = ".log"
STAMP_DIGITS: Final = 19
"""Of the nanoseconds in a name. Files with other numbers, such as dates, are not rotated."""


class LogFiles:
    """Writes lines to a file, and to a new one when the old one is large or old enough, or gone.

    A line that cannot be written (the disk is full) is lost; the next one begins another file.
    `files_max` older files are kept, 0 keeps all and a negative number none.
    """

    def __init__(
        self, path: str, *, bytes_max: int = 0, duration_s: float = 24 * 3600.0, files_max: int = 0
    ) -> None:
        """Begin a file. Without a name (`/var/log/`) it has a name of ours.

        Raises:
            OSError: It cannot be made.
        """
        folder, name = os.path.split(path)
        self._folder = Path(folder or ".")
        stem, suffix = os.path.splitext(name or DEFAULT_NAME)
        self._stem, self._suffix = stem, suffix or DEFAULT_SUFFIX
        self._bytes_max, self._duration_s, self._files_max = bytes_max, duration_s, files_max
        self._fd: int | None = None
        self._size_bytes = 0
        self._begun_at = 0.0
        self._written: deque[Path] = deque(maxlen=max(files_max, 0) + 1)
        """The last files that this process created, the current one at the end."""
        self._begin()

    def write(self, text: str) -> None:
        """Write whole lines.

        Raises:
            OSError: They are lost, and nothing is left of them.
        """
        data = text.encode("utf-8", "replace")
        is_large = self._bytes_max and self._size_bytes + len(data) > self._bytes_max
        is_old = time.monotonic() - self._begun_at >= self._duration_s
        # Others may have removed it, or moved it away, such as logrotate.
        is_gone = not self._path.exists()
        if self._fd is None or is_gone or (self._size_bytes and (is_large or is_old)):
            self._begin()
        assert self._fd is not None
        try:
            write_all(self._fd, data)
        except OSError:
            self._give_up()
            raise
        self._size_bytes += len(data)

    def close(self) -> None:
        """End the file; a later line begins another."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def _give_up(self) -> None:
        """End the file where it is whole; one that has nothing goes."""
        assert self._fd is not None
        with suppress(OSError):
            os.ftruncate(self._fd, self._size_bytes)
        self.close()
        if not self._size_bytes:
            self._path.unlink(missing_ok=True)

    def _begin(self) -> None:
        self._path = self._folder / f"{self._stem}-{time.time_ns():0{STAMP_DIGITS}}{self._suffix}"
        fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o640)
        self.close()
        self._fd, self._size_bytes, self._begun_at = fd, 0, time.monotonic()
        self._written.append(self._path)
        self._remove_old()

    def _remove_old(self) -> None:
        if not self._files_max:
            return
        written = {path: position for position, path in enumerate(self._written)}

        def oldest_first(path: Path) -> tuple[int, bool, str]:
            # A file dated after the current one was written before the clock was set back.
            return written.get(path, -1), path.name < self._path.name, path.name

        old = sorted(filter(self._is_rotated, self._folder.iterdir()), key=oldest_first)
        for path in old[: max(len(old) - max(self._files_max, 0), 0)]:
            path.unlink(missing_ok=True)

    def _is_rotated(self, path: Path) -> bool:
        """Return whether `path` is a file of this log other than the current one."""
        stem, _, stamp = path.stem.rpartition("-")
        is_stamped = len(stamp) == STAMP_DIGITS and stamp.isdecimal()
        return (
            is_stamped and (stem, path.suffix) == (self._stem, self._suffix) and path != self._path
        )
