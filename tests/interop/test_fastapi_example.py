"""The FastAPI example: its own tests, and four workers under uvicorn and gunicorn."""

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest
from dnslib import DNSRecord

from svcmesh.testing import DevAgent, dev_agent
from tests.interop.processes import PATIENCE_S, Child, fetch, free_port, wait_until

pytestmark = pytest.mark.interop

EXAMPLE = Path(__file__).parents[2] / "examples" / "fastapi-app"
WORKERS = 4

SERVERS = {
    "uvicorn": ["--workers=4", "--timeout-worker-healthcheck=120"],
    "gunicorn": ["--timeout=120", "--no-control-socket"],
}


def is_in_dns(agent: DevAgent) -> bool:
    question = DNSRecord.question("shop.service.consul", "SRV")
    response = question.send("127.0.0.1", agent.dns_port, timeout=PATIENCE_S)
    return bool(DNSRecord.parse(response).rr)


def create_index(agent: DevAgent) -> int:
    (instance,) = json.loads(fetch(f"{agent.address}/v1/catalog/service/shop"))
    return instance["CreateIndex"]


@contextmanager
def always_in_dns(agent: DevAgent) -> Iterator[None]:
    created = create_index(agent)
    results, done = [], threading.Event()

    def poll() -> None:
        while not done.wait(0.01):
            results.append(is_in_dns(agent))

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    assert set(results) == {True}
    # This also catches a gap that is shorter than the polling interval.
    assert create_index(agent) == created


def registered_workers(server: Child) -> set[psutil.Process]:
    """Return the children of the server that hold a registration file of their own."""
    master = psutil.Process(server.process.pid)
    inherited = {file.path for file in master.open_files()}
    found = set()
    for child in master.children():
        with suppress(psutil.Error):
            own = {file.path for file in child.open_files()} - inherited
            if any("svcmesh-registrations" in path for path in own):
                found.add(child)
    return found


def wait_for_workers(server: Child, replaced: set[psutil.Process]) -> set[psutil.Process]:
    def is_complete() -> bool:
        workers = registered_workers(server)
        return len(workers) == WORKERS and not workers & replaced

    wait_until(is_complete, what=server.output, every_s=0.2)
    return registered_workers(server)


@pytest.mark.parametrize("program", SERVERS)
def test_service_stays_in_dns_until_the_server_stops(
    program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = free_port()
    monkeypatch.setenv("PORT", str(port))
    monkeypatch.setenv("UVICORN_PORT", str(port))
    with dev_agent(timeout_s=PATIENCE_S) as agent:
        for name, value in agent.env.items():
            monkeypatch.setenv(name, value)
        command = [sys.executable, "-m", program, *SERVERS[program], "app:app"]
        server = Child(command, tmp_path / "server.log", cwd=EXAMPLE)
        try:
            workers = wait_for_workers(server, set())
            wait_until(lambda: is_in_dns(agent), what=server.output)
            with always_in_dns(agent):
                killed, stopped, *_ = workers
                killed.kill()
                stopped.terminate()
                workers = wait_for_workers(server, {killed, stopped})
            if program == "gunicorn":
                # The registration survives a reload. Its HTTP check is right to fail meanwhile if
                # the new workers take longer to start than the check's timeout.
                created = create_index(agent)
                server.process.send_signal(signal.SIGHUP)
                wait_for_workers(server, workers)
                assert create_index(agent) == created
                wait_until(lambda: is_in_dns(agent), what=server.output)
            assert b"Welcome" in fetch(f"http://127.0.0.1:{port}/")
            server.process.terminate()
            wait_until(lambda: not is_in_dns(agent), what=server.output)
            assert b"Welcome" in fetch(f"http://127.0.0.1:{port}/")
            server.process.wait(PATIENCE_S)
            assert not is_in_dns(agent), server.output()
            assert "drain_s" not in server.output()
        finally:
            if server.process.poll() is None:
                children = psutil.Process(server.process.pid).children()
                server.kill()
                for child in children:
                    with suppress(psutil.NoSuchProcess):
                        child.kill()


def test_tests_of_the_example_pass() -> None:
    command = [sys.executable, "-m", "pytest", "-c", os.devnull, f"--rootdir={EXAMPLE}"]
    command += ["-p", "no:cacheprovider", "."]
    result = subprocess.run(command, cwd=EXAMPLE, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout
