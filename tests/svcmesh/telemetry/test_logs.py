import errno
import json
import logging
import os
import re
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from svcmesh.config import AgentConfig, load_config
from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import error_list
from svcmesh.telemetry import logs
from svcmesh.telemetry.log_sinks import AsyncLogSink
from svcmesh.telemetry.logs import flush_logs, log_failures, set_up_logging
from tests.support.builders import new_log_files


def config(**flags: object) -> AgentConfig:
    return load_config({"dev": True} | {k.replace("_", "-"): v for k, v in flags.items()}, [])


class Lines:
    """A fake destination that records what is written."""

    def __init__(self) -> None:
        self._texts: list[str] = []

    def write(self, text: str) -> None:
        self._texts.append(text)

    def close(self) -> None:
        pass

    def text(self) -> str:
        """Flush all handlers and return the recorded text."""
        for handler in logging.getLogger().handlers:
            handler.flush()
        return "".join(self._texts)


@pytest.fixture
def root_logger() -> Iterator[logging.Logger]:
    """Yield the root logger, and restore its handlers and level afterward."""
    root = logging.getLogger()
    handlers, level = root.handlers, root.level
    yield root
    for handler in root.handlers:
        if handler not in handlers:
            handler.close()
    root.handlers, root.level = handlers, level


def test_a_line_has_time_level_component_and_message(root_logger: logging.Logger) -> None:
    out = Lines()
    set_up_logging(config(), AsyncLogSink(out))
    logging.getLogger("agent.serf").warning("member %s failed", "n7")
    assert re.fullmatch(
        r"    \d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z \[WARN\]  agent\.serf: member n7 failed\n",
        out.text(),
    )


def test_lines_below_the_level_are_omitted(root_logger: logging.Logger) -> None:
    out = Lines()
    set_up_logging(config(log_level="warn"), AsyncLogSink(out))
    logging.getLogger("agent").info("quiet")
    assert out.text() == ""


def test_control_characters_and_invalid_unicode_are_replaced(
    root_logger: logging.Logger,
) -> None:
    out = Lines()
    set_up_logging(config(), AsyncLogSink(out))
    logging.getLogger("agent").info("member joined: %s", "n\x1b[2J\n\udcff7")
    assert out.text().endswith("member joined: n?[2J??7\n")


def test_a_list_of_errors_is_one_line(root_logger: logging.Logger) -> None:
    out = Lines()
    set_up_logging(config(), AsyncLogSink(out))
    logging.getLogger("agent").error("reload: %s", error_list(["no such key", "no number"]))
    assert out.text().endswith("reload: 2 errors occurred: * no such key * no number\n")


def test_json_lines_have_consuls_keys(root_logger: logging.Logger) -> None:
    out = Lines()
    set_up_logging(config(log_json=True), AsyncLogSink(out))
    logging.getLogger("agent.serf").warning("member %s failed", "n\x1b\udcff7")
    line = json.loads(out.text())
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", line.pop("@timestamp"))
    assert line == {
        "@level": "warn", "@module": "agent.serf", "@message": "member n\x1b\udcff7 failed",
    }  # fmt: skip


def test_a_log_file_gets_the_lines_that_standard_output_gets(
    root_logger: logging.Logger, tmp_path: Path
) -> None:
    out = Lines()
    set_up_logging(config(log_file=f"{tmp_path}/agent.txt"), AsyncLogSink(out))
    logging.getLogger("agent").info("hello")
    assert out.text() != ""
    (path,) = tmp_path.iterdir()
    assert path.name == "agent.txt"
    assert path.read_text() == out.text()
    assert path.stat().st_mode & 0o007 == 0


def test_log_file_creation_error_names_the_path(root_logger: logging.Logger) -> None:
    with pytest.raises(ConfigError, match="open /nonexistent/x: No such file"):
        set_up_logging(config(log_file="/nonexistent/x"), AsyncLogSink(Lines()))


def test_rotation_by_size_deletes_the_oldest_files(tmp_path: Path) -> None:
    files = new_log_files(f"{tmp_path}/", bytes_max=20, files_max=2)
    (tmp_path / "svcmesh-notes.log").write_text("not ours")
    for number in range(10):
        files.write(f"line {number:4}\n")
    files.close()
    kept = [*sorted(tmp_path.glob("svcmesh-*.log")), tmp_path / "svcmesh.log"]
    assert re.fullmatch(r"svcmesh-\d{19}\.log", kept[0].name)
    assert [path.read_text() for path in kept] == [
        "line    4\nline    5\n", "line    6\nline    7\n", "not ours", "line    8\nline    9\n",
    ]  # fmt: skip


@pytest.mark.parametrize(("files_max", "count"), [(0, 5), (-1, 1)])
def test_none_or_all_of_the_old_files_can_be_kept(
    tmp_path: Path, files_max: int, count: int
) -> None:
    files = new_log_files(f"{tmp_path}/a", bytes_max=1, files_max=files_max)
    for _ in range(5):
        files.write("x\n")
    files.close()
    assert len(list(tmp_path.iterdir())) == count


def test_file_is_rotated_by_age(tmp_path: Path) -> None:
    files = new_log_files(f"{tmp_path}/a", duration_s=0)
    files.write("x\n")
    files.write("y\n")
    files.close()
    assert sorted(path.read_text() for path in tmp_path.iterdir()) == ["x\n", "y\n"]


def test_failed_write_loses_only_that_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = new_log_files(f"{tmp_path}/a")
    files.write("first\n")
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", lambda *_: os.dup(full.fileno()))
        with open("/dev/full", "w") as full:
            files.close()
            with pytest.raises(OSError, match="No space left"):
                files.write("lost\n")
    files.write("kept\n")
    files.close()
    assert [path.read_text() for path in tmp_path.iterdir()] == ["first\nkept\n"]


@pytest.mark.parametrize("creates", [False, True])
def test_new_file_is_used_after_an_external_rename(tmp_path: Path, creates: bool) -> None:
    files = new_log_files(f"{tmp_path}/a", bytes_max=0)
    files.write("first\n")
    [path] = tmp_path.iterdir()
    path.rename(tmp_path / "rotated")
    if creates:
        path.touch()
    files.write("second\n")
    files.close()
    assert {one.read_text() for one in tmp_path.iterdir()} == {"first\n", "second\n"}
    assert (tmp_path / "rotated").read_text() == "first\n"


def test_failing_log_file_is_reported(root_logger: logging.Logger, tmp_path: Path) -> None:
    directory = tmp_path / "log"
    directory.mkdir()
    set_up_logging(config(log_file=f"{directory}/"), AsyncLogSink(Lines()))
    sink = root_logger.handlers[-1]
    assert log_failures() == {}
    for path in directory.iterdir():
        path.unlink()
    directory.rmdir()
    root_logger.error("lost")
    sink.flush()
    assert log_failures() == {"log_file": "lines are lost: no such file or directory"}
    directory.mkdir()
    root_logger.error("kept")
    sink.flush()
    assert log_failures() == {}


def test_syslog_gets_every_line_of_a_burst_with_the_facility(
    root_logger: logging.Logger, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(logs, "SYSLOG_SOCKET", f"{tmp_path}/log")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.bind(logs.SYSLOG_SOCKET)
        daemon.settimeout(10)
        set_up_logging(config(syslog=True), AsyncLogSink(Lines()))
        for number in range(1000):
            root_logger.info("line %d", number)  # The socket is not read, and this must not block.
        for number in range(1000):
            line = daemon.recv(1000).decode()
            assert re.fullmatch(rf"<134>svcmesh: .* root: line {number}\n", line)  # 16 * 8 + 6


def test_syslog_that_starts_after_the_agent_gets_the_later_lines(
    root_logger: logging.Logger, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(logs, "SYSLOG_SOCKET", f"{tmp_path}/log")
    out = Lines()
    set_up_logging(config(syslog=True), AsyncLogSink(out))
    assert f"enable_syslog: {tmp_path}/log does not exist" in out.text()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.bind(f"{tmp_path}/log")
        root_logger.warning("hello")
        flush_logs()
        assert b"1 log lines were dropped" in daemon.recv(1000, socket.MSG_DONTWAIT)
        assert daemon.recv(1000, socket.MSG_DONTWAIT).endswith(b"hello\n")
    root_logger.handlers[-1].close()


def test_lines_for_the_journal_carry_their_priority(
    root_logger: logging.Logger, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with (tmp_path / "journal").open("w") as stream:
        monkeypatch.setattr("sys.stdout", stream)
        now = os.fstat(stream.fileno())
        for named, mark in ((f"{now.st_dev}:{now.st_ino}", "<3>"), ("1:2", "")):
            monkeypatch.setenv("JOURNAL_STREAM", named)
            out = Lines()
            set_up_logging(config(), AsyncLogSink(out))
            root_logger.error("it broke")
            (line,) = out.text().splitlines()
            assert line.startswith(f"{mark}    2")


def test_rotation_keeps_the_latest_files_after_the_clock_was_ahead(tmp_path: Path) -> None:
    for number in range(4):
        (tmp_path / f"a-{9 * 10**18 + number}.log").write_text("dated ahead\n")
    (tmp_path / "a-20260101.log").write_text("foreign\n")
    for run in range(3):
        files = new_log_files(f"{tmp_path}/a", bytes_max=1, files_max=2)
        files.write(f"run {run}\n")
        files.close()
    kept = sorted(path.read_text() for path in tmp_path.iterdir())
    assert kept == ["foreign\n", "run 0\n", "run 1\n", "run 2\n"]


def test_restart_appends_to_the_file_and_counts_its_size(tmp_path: Path) -> None:
    for run in range(3):
        files = new_log_files(f"{tmp_path}/a.log", bytes_max=12, duration_s=1e12)
        files.write(f"run {run}\n")
        files.close()
    assert [path.read_text() for path in sorted(tmp_path.iterdir())] == [
        "run 0\nrun 1\n",
        "run 2\n",
    ]


def test_symbolic_link_is_never_renamed(tmp_path: Path) -> None:
    (tmp_path / "a.log").symlink_to(tmp_path / "target")
    files = new_log_files(f"{tmp_path}/a.log", bytes_max=1)
    files.write("x\n")
    files.write("y\n")
    files.close()
    assert (tmp_path / "target").read_text() == "x\ny\n"


def test_frequent_restarts_do_not_prevent_rotation_by_age(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 0
    for clock in "time", "monotonic":
        monkeypatch.setattr(time, clock, lambda: now)
    for start in range(6000, 6160, 40):
        now = start
        files = new_log_files(f"{tmp_path}/a.log", duration_s=100)
        now += 30
        files.write(f"{now}\n")
        files.close()
        os.utime(tmp_path / "a.log", (now, now))
    kept = [path.read_text() for path in sorted(tmp_path.iterdir())]
    assert kept == ["6030\n6070\n", "6110\n6150\n"]


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_syslog_on_a_stream_socket_is_reported(
    root_logger: logging.Logger, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, kind: int
) -> None:
    monkeypatch.setattr(logs, "SYSLOG_SOCKET", f"{tmp_path}/log")
    out = Lines()
    with socket.socket(socket.AF_UNIX, kind) as daemon:
        daemon.bind(logs.SYSLOG_SOCKET)
        set_up_logging(config(syslog=True), AsyncLogSink(out))
    assert ("does not accept datagrams" in out.text()) is (kind == socket.SOCK_STREAM)


@pytest.mark.parametrize("operation", ["rename", "unlink"])
def test_failed_rotation_loses_no_line_and_is_reported_once(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    operation: str,
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))

    files = new_log_files(f"{tmp_path}/a.log", bytes_max=1, files_max=-1)
    with monkeypatch.context() as patch:
        patch.setattr(Path, operation, refuse)
        for line in "1\n", "2\n", "3\n":
            files.write(line)
    assert "".join(path.read_text() for path in sorted(tmp_path.iterdir())) == "1\n2\n3\n"
    [warning] = caplog.messages
    assert warning.startswith(f"log_file: cannot rotate {tmp_path}/a.log: ")
    files.write("4\n")
    files.close()
    assert [path.read_text() for path in tmp_path.iterdir()] == ["4\n"]


def test_existing_directory_needs_no_trailing_slash(tmp_path: Path) -> None:
    files = new_log_files(str(tmp_path))
    files.write("x\n")
    files.close()
    assert (tmp_path / "svcmesh.log").read_text() == "x\n"
