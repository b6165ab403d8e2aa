"""Commands that record until they are interrupted treat SIGTERM like Ctrl-C."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.conftest import Run, StubApi


@pytest.fixture(autouse=True)
def fatal_sigterm() -> Iterator[None]:
    """Make a SIGTERM that the command does not handle fail the test instead of killing pytest."""
    previous = signal.signal(signal.SIGTERM, lambda *_: pytest.fail("killed by SIGTERM"))
    yield
    signal.signal(signal.SIGTERM, previous)


def terminate(*_: object) -> None:
    signal.raise_signal(signal.SIGTERM)


def test_monitor_exits_with_0(run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch) -> None:
    api.answer("/v1/agent/monitor", "a line")
    monkeypatch.setattr("cli.client.Stream.read", terminate)
    assert run("monitor").status == 0


def test_debug_archives_what_it_has_captured(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    api.answer("/v1/agent/self", {"Config": {"Version": "1.17.0"}})
    monkeypatch.setattr("cli.commands.debug.Capture._interval", terminate)
    assert run("debug", "-capture=metrics", f"-output={tmp_path}/out").status == 0
    assert [path.name for path in tmp_path.iterdir()] == ["out.tar.gz"]
