"""The manual's gunicorn and uvicorn recipes work with an agent that requires HTTPS and a token."""

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from urllib.request import Request

import pytest

from svcmesh.client import Client, Registration
from tests.interop.manual import snippets
from tests.interop.processes import Child, Svcmesh, fetch, killed_on_exit, wait_until
from tests.interop.rollout import PAGE, kill_with_workers
from tests.svcmesh.net.tls.certificates import make_certificate

pytestmark = pytest.mark.interop

ADDRESS = "127.0.176.9"
MANAGEMENT = "9f3b1c1e-5a52-4c1b-8d0e-1f6f3c2a7b41"
RULES = """
service "web" { policy = "write" }
service "stock" { policy = "read" }
node_prefix "" { policy = "read" }
"""

SLOW_TLS_IMPORT = """
import asyncio, os, sys, time
from svcmesh.client import fork_pause
from svcmesh.client.transport import Transport

# The first request starts only after `register` has returned.
async def put_later(*args, put=Transport.put, **named):
    await asyncio.sleep(0.1)
    await put(*args, **named)

Transport.put = put_later

# gunicorn forks its first worker while the client's thread holds the lock of this import.
def delay(event, arguments, master=os.getpid()):
    if event == "exec" and os.getpid() == master and "tls/client.py" in repr(arguments):
        sys.is_importing_tls = True
        time.sleep(0.5)

sys.addaudithook(delay)
fork_pause.FORK_WAIT_S = fork_pause.PAUSE_S_MAX = 600  # for an overloaded machine

def pre_fork(server, worker):
    while not hasattr(sys, "is_importing_tls"):
        time.sleep(0.01)
"""
WSGI_APP = """
from svcmesh.client import Client

stock = Client().picker("stock")

def app(environ, start_response):
    body = stock.pick().id if environ["PATH_INFO"] == "/" else "ok"
    start_response("200 OK", [])
    return [body.encode()]
"""
ASGI_ROUTE = """
from fastapi import Response

@app.get("/")
async def index():
    async with AsyncClient() as client, client.picker("stock") as stock:
        return Response(stock.pick().id)
"""


@pytest.fixture
def operator(tmp_path, monkeypatch) -> Iterator[Client]:
    """Start the agent, point the environment at it, and yield a client with full permissions."""
    make_certificate(tmp_path, "ca")
    make_certificate(tmp_path, "agent", issuer="ca")
    tokens = {"initial_management": MANAGEMENT, "agent": MANAGEMENT}
    settings = {
        "ports": {"https": 8501},
        "cert_file": str(tmp_path / "agent.pem"),
        "key_file": str(tmp_path / "agent.key"),
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
    }
    (tmp_path / "agent.json").write_text(json.dumps(settings))
    flags = "-server", "-bootstrap", f"-config-file={tmp_path / 'agent.json'}"
    agent = Svcmesh("host", ADDRESS, tmp_path, *flags)

    def put(path, body):
        url, headers = f"http://{ADDRESS}:8500/v1/{path}", {"X-Consul-Token": MANAGEMENT}
        return json.loads(fetch(Request(url, json.dumps(body).encode(), headers, method="PUT")))

    with killed_on_exit(agent):
        wait_until(lambda: put("kv/probe", 1), what=agent.output)
        put("acl/policy", {"Name": "web", "Rules": RULES})
        token = put("acl/token", {"Policies": [{"Name": "web"}]})["SecretID"]
        monkeypatch.setenv("CONSUL_HTTP_ADDR", f"https://{ADDRESS}:8501")
        monkeypatch.setenv("CONSUL_HTTP_TOKEN", token)
        monkeypatch.setenv("CONSUL_CACERT", str(tmp_path / "ca.pem"))
        monkeypatch.setenv("CONSUL_TLS_SERVER_NAME", "localhost")
        monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
        with Client(token=MANAGEMENT) as client:
            yield client


@pytest.mark.parametrize("server", ["gunicorn", "uvicorn"])
def test_recipe_registers_picks_and_deregisters(server, operator, tmp_path):
    recipe = snippets(server, ADDRESS, PAGE)[0].replace("0.0.0.0", ADDRESS)
    recipe = recipe.replace("drain_s=5", "drain_s=0.1")
    if server == "gunicorn":
        (tmp_path / "gunicorn.conf.py").write_text(SLOW_TLS_IMPORT + recipe)
        (tmp_path / "app.py").write_text(WSGI_APP)
        flags = ["--no-control-socket", "--timeout=120"]
    else:
        (tmp_path / "app.py").write_text(recipe + ASGI_ROUTE)
        flags = [f"--host={ADDRESS}"]
    with operator.register(Registration("stock", port=80)), ExitStack() as stack:
        command = [sys.executable, "-m", server, *flags, "app:app"]
        child = Child(command, tmp_path / "server.log", cwd=tmp_path)
        stack.callback(kill_with_workers, child)
        wait_until(lambda: operator.instances("web"), what=child.output)
        assert fetch(f"http://{ADDRESS}:8000/") == b"stock-80"
        child.terminate()
        wait_until(lambda: "web" not in operator.services(), what=child.output)
    assert "Traceback" not in child.output()
