"""The Django and Celery example: a module-level picker in gunicorn's and Celery's real workers."""

import json
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import Request, urlopen

import psutil
import pytest

from svcmesh.client import Client, Registration
from svcmesh.testing import dev_agent
from tests.interop.processes import PATIENCE_S, Child, free_port, wait_until

pytestmark = pytest.mark.interop

EXAMPLE = Path(__file__).parents[2] / "examples" / "django-celery"

PICK_IN_PARENT = "import discovery\ndiscovery.read_stock()\n"
PATCH = "from gevent import monkey\nmonkey.patch_all()\n"

# Celery's file transport creates a message's file before it writes it, and a worker that reads the
# empty file exits. So the messages are written elsewhere, and then moved into the queue.
SEND_TASKS = """
import json, sys, tasks
(outbox := tasks.directory / "outbox").mkdir(exist_ok=True)
tasks.app.conf.broker_transport_options["data_folder_out"] = str(outbox)
results = [getattr(tasks, sys.argv[1]).delay() for _ in range(int(sys.argv[2]))]
assert len(messages := sorted(outbox.iterdir())) == len(results)
for message in messages:
    message.rename(tasks.directory / "queue" / message.name)
print(json.dumps([result.get(float(sys.argv[3]), interval=0.05) for result in results]))
"""


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Client]:
    with dev_agent(timeout_s=PATIENCE_S) as agent, Client(agent.address) as subject:
        monkeypatch.delenv("PORT", raising=False)
        extra = {"CELERY_DIR": str(tmp_path), "PYTHONPATH": f"{EXAMPLE}:{tmp_path}"}
        extra["CACHE_DIRECTORY"] = str(tmp_path / "cache")
        for name, value in (agent.env | extra).items():
            monkeypatch.setenv(name, value)
        yield subject


@contextmanager
def backend(name: str) -> Iterator[Registration]:
    """Run an HTTP server that responds with `name`, and yield its registration."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(name.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield Registration("stock", address="127.0.0.1", port=server.server_port, ttl_s=None)
        finally:
            server.shutdown()


@contextmanager
def program(tmp_path: Path, *arguments: str) -> Iterator[Child]:
    child = Child([sys.executable, "-m", *arguments], tmp_path / "program.log", cwd=tmp_path)
    try:
        yield child
    finally:
        if child.process.poll() is None:
            workers = psutil.Process(child.process.pid).children()
            child.kill()
            for worker in workers:
                with suppress(psutil.NoSuchProcess):
                    worker.kill()


def wait_until_both_workers_call(name: str, ask: Callable[[], list[dict]], server: Child) -> None:
    """Wait until two workers have each called only the backend `name`, three times in a row."""
    calls: dict[int, list[str]] = {}

    def has_settled() -> bool:
        for response in ask():
            calls.setdefault(response["worker"], []).append(response["stock"])
        return [names[-3:] for names in calls.values()] == [[name] * 3] * 2

    wait_until(has_settled, what=lambda: f"{calls}\n{server.output()}")


@contextmanager
def two_backends(client: Client) -> Iterator[Callable[[], None]]:
    """Register the backend `old`. Yield a function that replaces it, but leaves it running."""
    with backend("old") as old, backend("new") as new, ExitStack() as first, ExitStack() as second:
        first.enter_context(client.register(old))

        def replace() -> None:
            second.enter_context(client.register(new))
            first.close()

        yield replace


@pytest.mark.parametrize(
    ("worker_class", "prelude"),
    [
        pytest.param("sync", "", id="sync"),
        pytest.param("gthread", PICK_IN_PARENT, id="threads-used-before-fork"),
        pytest.param("gevent", PICK_IN_PARENT, id="gevent-patched-after-fork"),
        pytest.param("gevent", PATCH + PICK_IN_PARENT, id="gevent-patched-first"),
    ],
)
def test_preloaded_django_workers_follow_a_deregistration(
    worker_class: str, prelude: str, client: Client, tmp_path: Path
) -> None:
    port = free_port()
    settings = (EXAMPLE / "gunicorn.conf.py").read_text().replace("8000", str(port))
    (tmp_path / "gunicorn.conf.py").write_text(prelude + settings)
    flags = ["--timeout=120", "--no-control-socket"]
    if worker_class == "sync":
        flags.append("--threads=1")  # with the example's threads, gunicorn would use gthread
    command = ["gunicorn", "--preload", f"--worker-class={worker_class}", *flags]

    def ask() -> list[dict]:
        url = f"http://127.0.0.1:{port}/"
        with ThreadPoolExecutor(4) as pool:
            return list(pool.map(get_json, [url] * 4))

    with two_backends(client) as replace, program(tmp_path, *command, "shop:application") as server:
        wait_until_both_workers_call("old", ask, server)
        replace()
        wait_until_both_workers_call("new", ask, server)
        wait_until(lambda: client.instances("shop"), what=server.output)
        # A worker that exits must not end the master's registration.
        server.process.send_signal(signal.SIGTTOU)
        master = psutil.Process(server.process.pid)
        wait_until(lambda: len(master.children()) == 1, what=server.output)
        assert len(client.instances("shop")) == 1
        server.terminate()
        assert client.instances("shop") == ()
    assert "Traceback" not in server.output()
    if prelude.startswith(PATCH):
        assert "MonkeyPatchWarning" not in server.output()


def test_call_to_a_dead_instance_is_retried_on_another(client: Client) -> None:
    dead = Registration("stock", address="127.0.0.1", port=free_port())
    calls = "import discovery; print({discovery.read_stock() for _ in range(4)})"
    with backend("alive") as alive, client.register(alive), client.register(dead):
        assert subprocess.check_output([sys.executable, "-c", calls]) == b"{'alive'}\n"


def test_worker_that_starts_while_the_agent_is_down_knows_the_instances(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = [sys.executable, "-c", "import discovery; print(discovery.read_stock())"]
    with backend("alive") as alive, client.register(alive):
        assert subprocess.check_output(worker) == b"alive\n"
        monkeypatch.setenv("SVCMESH_HTTP_ADDR", f"127.0.0.1:{free_port()}")
        assert subprocess.check_output(worker) == b"alive\n"


def get_json(url: str) -> dict:
    with urlopen(Request(url, headers={"Host": "localhost"}), timeout=PATIENCE_S) as response:
        return json.load(response)


def send_tasks(name: str, count: int) -> list:
    command = [sys.executable, "-c", SEND_TASKS, name, str(count), str(PATIENCE_S)]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def test_celery_prefork_workers_follow_a_deregistration(client: Client, tmp_path: Path) -> None:
    (tmp_path / "pick_in_parent.py").write_text(PICK_IN_PARENT)
    command = ["celery", "-A", "tasks", "worker", "--pool=prefork", "--concurrency=2"]
    # Without an event loop for this transport, Celery refills a limited prefetch only slowly.
    command += ["--prefetch-multiplier=0", "--include=pick_in_parent"]
    with two_backends(client) as replace, program(tmp_path, *command) as worker:
        wait_until_both_workers_call("old", lambda: send_tasks("check_stock", 20), worker)
        replace()
        wait_until_both_workers_call("new", lambda: send_tasks("check_stock", 20), worker)
        assert send_tasks("nightly_report", 1) == ["report: new"]
        with client.lock("jobs/nightly-report"):
            assert send_tasks("nightly_report", 1) == ["skipped: another worker is running it"]
