"""Tests for `svcmesh debug`. Messages match Consul 1.8.7 where it has an equivalent."""

import json
import tarfile
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from cli.client import Client
from cli.commands.debug import Capture
from svcmesh.net.api_connection import resolve_api_connection
from tests.cli.conftest import Run, StubApi
from tests.cli.stub_server import StubServer

ABOUT = {"Config": {"Version": "9.9.9"}}


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("extra",), "==> debug: Too many arguments provided, expected 0"),
        (("-duration=1s",), "==> Capture validation failed: duration must be longer than 10s"),
        (("-interval=1s",), "==> Capture validation failed: interval must be longer than 5s"),
        (
            ("-duration=10s", "-interval=11s"),
            "==> Capture validation failed: duration (10s) must be longer than interval (11s)",
        ),
        (("-capture=bogus",), "==> Capture validation failed: target not found: bogus"),
        (("-capture=pprof",), "==> Capture validation failed: pprof: Go profiles are not"),
        (
            ("-http-addr=127.0.0.1:1",),
            "==> Capture validation failed: error querying target agent: Get "
            '"http://127.0.0.1:1/v1/agent/self": dial tcp 127.0.0.1:1: connect: connection '
            "refused. verify connectivity and agent address",
        ),
    ],
)
def test_invalid_arguments_are_reported_before_anything_is_written(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, args: tuple[str, ...], text: str
) -> None:
    monkeypatch.chdir(tmp_path)
    result = run("debug", *args)
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(text)
    assert list(tmp_path.iterdir()) == []


def test_invalid_duration_is_a_flag_error(run: Run) -> None:
    result = run("debug", "-duration=foo")
    text = (
        'invalid value "foo" for flag -duration: parse error, expected a duration such as 30s or 5m'
    )
    assert result.err.startswith(f"{text}\n\nUsage: ")


@pytest.mark.parametrize("taken", ["here", "here.tar.gz"])
def test_existing_output_is_not_overwritten(
    run: Run, api: StubApi, tmp_path: Path, taken: str
) -> None:
    api.answer("/v1/agent/self", ABOUT)
    (tmp_path / taken).mkdir()
    result = run("debug", f"-output={tmp_path / 'here'}")
    assert result.status == 1
    assert f"already exists: {tmp_path / taken}" in result.err


def test_archive_contains_the_capture_and_replaces_the_directory(
    run: Run, api: StubApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.answer("/v1/agent/self", ABOUT)
    api.answer("/v1/agent/members", [{"Name": "n1", "Status": 1}])
    api.answer("/v1/agent/metrics", {"Gauges": []})
    monkeypatch.setattr("cli.commands.debug.DURATION_S_MIN", 0)
    monkeypatch.setattr("cli.commands.debug.INTERVAL_S_MIN", 0)
    out = tmp_path / "out"
    result = run(
        "debug", f"-output={out}", "-duration=150ms", "-interval=100ms",
        "-capture=agent", "-capture=cluster", "-capture=metrics",
    )  # fmt: skip
    assert (result.status, result.err) == (0, "")
    assert "    Saved debug archive: " + f"{out}.tar.gz\n" in result.out
    assert "Capture: 'agent, cluster, metrics'" in result.out
    with tarfile.open(f"{out}.tar.gz") as tar:
        names = tar.getnames()
        index = json.load(tar.extractfile("out/index.json"))
    assert [path.name for path in tmp_path.iterdir()] == ["out.tar.gz"]
    assert (tmp_path / "out.tar.gz").stat().st_mode & 0o077 == 0
    assert {"out/agent.json", "out/cluster.json"} < set(names)
    assert any(name.endswith("/metrics.json") for name in names)
    assert (index["AgentVersion"], index["Interval"]) == ("9.9.9", "100ms")


def test_failed_request_is_reported_and_the_capture_continues(
    api: StubApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    api.answer("/v1/agent/members", [])
    capture = Capture(
        Client(resolve_api_connection(api.address)), tmp_path, ("host", "cluster", "logs")
    )
    capture.write_static(ABOUT, interval_s=1, duration_s=1)
    err = capsys.readouterr().err
    # The error may arrive late on a busy machine, so retry with a longer capture.
    for duration_s in (0.05, 3.0, 30.0):
        capture.run(duration_s=duration_s, interval_s=30)
        stderr = capsys.readouterr().err
        if "Unexpected" in stderr:
            break
    err += stderr
    assert (tmp_path / "cluster.json").exists()
    assert not (tmp_path / "host.json").exists()
    assert "Error capturing host: Unexpected response code: 404 (404)\n" in err
    assert "Error capturing logs: Unexpected response code: 404 (404)\n" in err


def test_log_is_saved_when_the_stream_goes_idle(tmp_path: Path) -> None:
    is_over = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"one line\n")
            self.wfile.flush()
            is_over.wait(10)

        def log_message(self, format: str, *args: object) -> None:
            """Suppress request logging."""

    server = StubServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        client = Client(resolve_api_connection(f"127.0.0.1:{server.server_port}"))
        # The line may arrive late on a busy machine, so retry with a longer capture.
        for number, duration_s in enumerate((0.3, 3.0, 30.0)):
            directory = tmp_path / str(number)
            directory.mkdir()
            Capture(client, directory, ("logs",)).run(duration_s=duration_s, interval_s=5)
            found = [log.read_text() for log in directory.glob("*/svcmesh.log")]
            if found == ["one line\n"]:
                break
    finally:
        is_over.set()
        server.shutdown()
        thread.join()
        server.server_close()
    assert found == ["one line\n"]


def test_members_is_accepted_as_a_target(
    run: Run, api: StubApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Capture, "run", lambda *_, **__: None)
    api.answer("/v1/agent/self", ABOUT)
    api.answer("/v1/agent/members", members := [{"Name": "n1", "Status": 1}])
    run("debug", "-capture=members", "-archive=false", f"-output={tmp_path}/out")
    assert json.loads((tmp_path / "out/members.json").read_text()) == members


def test_current_directory_is_rejected_as_the_output(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/self", {"Config": {"Version": "1.17.0"}})
    result = run("debug", "-output=.")
    assert (result.status, "output directory already exists: ." in result.err) == (1, True)


def test_capture_of_static_targets_does_not_wait_for_the_duration(
    run: Run, api: StubApi, tmp_path: Path
) -> None:
    api.answer("/v1/agent/self", ABOUT)
    flags = "-capture=agent", "-duration=10s", "-interval=5s", "-archive=false"
    assert run("debug", *flags, f"-output={tmp_path}/out").status == 0
    assert sorted(path.name for path in tmp_path.glob("out/*")) == ["agent.json", "index.json"]
