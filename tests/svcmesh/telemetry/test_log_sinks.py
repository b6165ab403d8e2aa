"""Logging never blocks on a slow destination, and dropped lines are reported."""

import logging
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from svcmesh.telemetry import log_sinks
from svcmesh.telemetry.log_sinks import AsyncLogSink, StandardOutput


class Reader:
    """A fake destination that blocks until `reads` is set, and can be made to fail."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.reads, self.write_started = threading.Event(), threading.Event()
        self.fails = False

    def write(self, text: str) -> None:
        self.write_started.set()
        assert self.reads.wait(60)
        if self.fails:
            raise BrokenPipeError
        self.lines += text.splitlines()

    def close(self) -> None:
        self.lines.append("closed")


@pytest.fixture
def reader() -> Reader:
    return Reader()


@pytest.fixture
def sink(reader: Reader) -> Iterator[AsyncLogSink]:
    sink = AsyncLogSink(reader)
    yield sink
    reader.reads.set()
    sink.close()


def test_lines_arrive_in_order_and_are_flushed_on_close(reader: Reader, sink: AsyncLogSink) -> None:
    reader.reads.set()
    for number in range(1000):
        sink.write_text(str(number))
    sink.close()
    assert reader.lines == [*map(str, range(1000)), "closed"]


def test_stalled_destination_drops_lines_instead_of_blocking(
    monkeypatch: pytest.MonkeyPatch, reader: Reader, sink: AsyncLogSink
) -> None:
    monkeypatch.setattr(log_sinks, "WAITING_MAX", 30)
    sink.write_text("first")
    assert reader.write_started.wait(60)
    for _ in range(10):
        sink.write_text("ten digits")
    reader.reads.set()
    sink.flush()
    sink.write_text("later")
    sink.flush()
    missing = "7 log lines were dropped here: they could not be written in time"
    assert reader.lines == ["first", *["ten digits"] * 3, missing, "later"]


def test_failed_writes_are_reported_by_the_next_successful_one(
    reader: Reader, sink: AsyncLogSink
) -> None:
    reader.reads.set()
    reader.fails = True
    for _ in range(3):
        sink.write_text("lost")
    sink.flush()
    reader.fails = False
    sink.write_text("kept")
    sink.flush()
    assert reader.lines == [
        "3 log lines were dropped here: they could not be written in time",
        "kept",
    ]


def test_close_returns_although_the_destination_is_stalled(
    monkeypatch: pytest.MonkeyPatch, sink: AsyncLogSink
) -> None:
    monkeypatch.setattr(log_sinks, "FLUSH_S", 0.01)
    sink.emit(logging.LogRecord("agent", logging.INFO, "", 0, "unheard", None, None))
    sink.flush()
    sink.close()


def test_standard_output_is_utf8_with_escaped_surrogates(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with (tmp_path / "out").open("w") as out:
        monkeypatch.setattr("sys.stdout", out)
        sink = AsyncLogSink(StandardOutput())
        sink.write_text("gr\u00f6\u00dfe \udcff")
        sink.close()
    assert (tmp_path / "out").read_text() == "gr\u00f6\u00dfe \\udcff\n"


def test_line_larger_than_the_queue_does_not_stop_the_log(
    reader: Reader, sink: AsyncLogSink
) -> None:
    reader.reads.set()
    sink.write_text("x" * (log_sinks.WAITING_MAX + 1))
    sink.flush()
    sink.write_text("next")
    sink.flush()
    assert reader.lines == [
        "1 log lines were dropped here: they could not be written in time",
        "next",
    ]
