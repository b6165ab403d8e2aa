"""Replaces every instance of a service under load, with the recipes in the manual.

Two hosts run the service. A third runs HAProxy, nginx and the callers, none of which retries.
"""

import asyncio
import os
import re
import shlex
import subprocess
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

import aiohttp
import psutil
from dnslib import DNSRecord

from svcmesh.client import Client
from tests.interop.manual import snippets
from tests.interop.processes import (
    PATIENCE_S,
    Child,
    Svcmesh,
    fetch,
    require_program,
    running,
    wait_until,
)

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/discovery/rolling-deployments.md"
CALLER, *HOSTS = (f"127.0.176.{number}" for number in (2, 3, 4))
SERVERS = ("gunicorn", "uvicorn", "systemd")
ROUTES = ("haproxy", "nginx", "dns", "picker")
SLOW_S = 10

WSGI_APP = """
import os, time

def app(environ, start_response):
    time.sleep(int(environ["QUERY_STRING"].removeprefix("seconds=") or 0))
    start_response("200 OK", [])
    return [os.environ["INSTANCE"].encode()]
"""
ASGI_ROUTE = """
import asyncio, os
from fastapi import Response

@app.get("/")
async def index(seconds: int = 0):
    await asyncio.sleep(seconds)
    return Response(os.environ["INSTANCE"])
"""


def kill_with_workers(child: Child) -> None:
    if child.process.poll() is None:
        workers = psutil.Process(child.process.pid).children(recursive=True)
        child.kill()
        for worker in workers:
            with suppress(psutil.NoSuchProcess):
                worker.kill()


class Host:
    """One instance. For `systemd`, this class runs the unit's commands in place of systemd."""

    def __init__(self, server: str, address: str, workers: int, folder: Path, drains: bool) -> None:
        self._address, self._folder, self._unit = address, folder / address, ""
        self._generations = count()
        self._environment = ["env", f"CONSUL_HTTP_ADDR={address}:8500"]
        self._environment.append(f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}")
        heading = "Other languages" if server == "systemd" else server
        recipe = [one.replace("0.0.0.0", address) for one in snippets(heading, address, PAGE)]
        if not drains:
            recipe = [re.sub(r", drain_s=5|ExecStop=.*", "", one) for one in recipe]
        command = ["gunicorn", "--no-control-socket"]  # which the hosts would share
        if server == "gunicorn":
            files = {"app.py": WSGI_APP, "gunicorn.conf.py": recipe[0]}
        elif server == "uvicorn":
            files = {"app.py": recipe[0] + ASGI_ROUTE}
            command = ["uvicorn", f"--host={address}", "--no-access-log"]
            # On an overloaded machine, uvicorn would kill workers that are still importing.
            command.append("--timeout-worker-healthcheck=120")
        else:
            files = {"app.py": WSGI_APP, "web.hcl": recipe[0]}
            command += [f"--bind={address}:8000", "--threads=8"]
            self._unit = recipe[1].replace("/etc/web/", "")
        self._command = [sys.executable, "-m", *command, f"--workers={workers}", "app:app"]
        self._folder.mkdir()
        for name, text in files.items():
            (self._folder / name).write_text(text)

    def start(self, stack: ExitStack) -> None:
        self.start_server(stack)
        self.wait_until_passing()

    def start_server(self, stack: ExitStack) -> None:
        self.instance = f"{self._address}/{next(self._generations)}"
        command = [*self._environment, f"INSTANCE={self.instance}", *self._command]
        self._child = Child(command, self._folder / "server.log", cwd=self._folder)
        stack.callback(kill_with_workers, self._child)

    def wait_until_passing(self) -> None:
        self._run_unit("ExecStartPost")
        url = f"http://{self._address}:8500/v1/agent/health/service/id/web-8000"
        wait_until(lambda: fetch(url), what=self._child.output, every_s=1)

    def stop(self) -> None:
        self._run_unit("ExecStop")
        self._child.terminate()

    def _run_unit(self, setting: str) -> None:
        for line in re.findall(rf"^{setting}=-?(.*)", self._unit, re.MULTILINE):
            command = [*self._environment, *shlex.split(line)]
            subprocess.run(
                command, cwd=self._folder, check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_S
            )


def start_balancers(stack: ExitStack, folder: Path) -> None:
    """Run HAProxy and nginx with the example templates, but without their retries."""
    haproxy, nginx = require_program("haproxy"), require_program("nginx")
    nginx_file = folder / "nginx.conf"
    for name, command, reload, flags, port in (
        ("haproxy.cfg", [haproxy, "-db", "-f"], "false", ["-haproxy=haproxy.sock"], 8080),
        (
            "nginx.conf",
            [nginx, "-g", "daemon off;", "-c"],
            f"{nginx} -c {nginx_file} -s reload",
            [],
            8081,
        ),
    ):
        text = (ROOT / f"examples/templates/{name}.j2").read_text()
        text = text.replace("127.0.0.2", CALLER).replace("/tmp", str(folder))
        text = text.replace("option redispatch 1", "retries 0")
        text = text.replace("proxy_pass", "proxy_next_upstream off; proxy_pass")
        (folder / f"{name}.j2").write_text(text)
        template = [sys.executable, "-m", "svcmesh_cli", "template", f"-http-addr={CALLER}:8500"]
        files = f"-template={name}.j2:{name}"
        subprocess.run([*template, "-once", files], cwd=folder, check=True, capture_output=True)
        balancer = Child([*command, str(folder / name)], folder / f"{name}.log")
        stack.callback(kill_with_workers, balancer)
        wait_until(lambda port=port: fetch(f"http://{CALLER}:{port}/"), what=balancer.output)
        # The renderer is ready once it has removed this comment.
        file = folder / name
        file.write_text(f"{file.read_text()}# outdated\n")
        log = folder / f"{name}.template.log"
        renderer = Child([*template, f"{files}:{reload}", *flags], log, cwd=folder)
        stack.callback(renderer.kill)
        wait_until(lambda log=log: "wrote" in log.read_text(), what=renderer.output)


class Load:
    """Sends requests through each route, on a new connection each, and records the outcomes."""

    def __init__(self, client: Client) -> None:
        self._picker = client.picker("web")
        self._picker.pick()
        self.sent, self.slow = Counter[str](), Counter[str]()
        self.failures = defaultdict[str, list[str]](list)
        self.reached = defaultdict[str, set[str]](set)

    async def run_during(self, work, rate: int) -> None:
        """Send `rate` requests a second through each route while `work` runs.

        Each route has one slow request in progress, so the recipes' threads are never all busy.
        """
        working = asyncio.create_task(asyncio.to_thread(work))
        async with (
            aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0, force_close=True),
                timeout=aiohttp.ClientTimeout(total=3 * SLOW_S),
                middlewares=[_without_retry],
                raise_for_status=True,
            ) as http,
            asyncio.TaskGroup() as requests,
        ):
            while not working.done():
                for number, route in enumerate(ROUTES):
                    period = rate * SLOW_S + 1
                    is_slow = self.sent[route] % period == number * period // len(ROUTES)
                    self.sent[route] += 1
                    self.slow[route] += is_slow
                    requests.create_task(self._request(http, route, SLOW_S * is_slow))
                await asyncio.sleep(1 / rate)
        await working

    async def _request(self, http: aiohttp.ClientSession, route: str, seconds: int) -> None:
        try:
            url = f"http://{await self._authority(route)}/?seconds={seconds}"
            async with http.get(url) as response:
                self.reached[route].add(await response.text())
        except Exception as error:
            self.failures[route].append(f"{type(error).__name__}: {error}")

    async def _authority(self, route: str) -> str:
        if route == "picker":
            return self._picker.pick().authority
        if route == "dns":
            question = DNSRecord.question("web.service.consul")
            response = await asyncio.to_thread(question.send, CALLER, 8600, timeout=PATIENCE_S)
            return f"{DNSRecord.parse(response).rr[0].rdata}:8000"
        return f"{CALLER}:{8080 if route == 'haproxy' else 8081}"


async def _without_retry(request, send):
    """Keep aiohttp from repeating a GET after a connection error."""
    try:
        return await send(request)
    except aiohttp.ClientConnectionError as error:
        raise RuntimeError(error) from error


def roll_out(
    server: str, folder: Path, *, rate: int, requests_min: int = 1, drains: bool = True
) -> Load:
    """Restart both instances in turn, as often as it takes to send `requests_min` requests.

    One instance has one worker, and the other has two. `rate` should be odd, or round robin sends
    all slow requests to the same instance. If `drains` is false, the recipes lack the drain time.
    """
    with ExitStack() as stack:
        agents = [Svcmesh("caller", CALLER, folder, "-server", "-bootstrap")]
        join = f"-retry-join={CALLER}", "-retry-interval=1s"
        agents += [Svcmesh(f"host{n}", one, folder, *join) for n, one in enumerate(HOSTS)]
        caller = stack.enter_context(running(*agents))
        hosts = [Host(server, one, n, folder, drains) for n, one in enumerate(HOSTS, start=1)]
        for host in hosts:
            host.start(stack)
        passing = "/v1/health/service/web?passing"
        wait_until(lambda: len(caller.http(passing)) == len(hosts), what=caller.output)
        start_balancers(stack, folder)
        load = Load(stack.enter_context(Client(f"{CALLER}:8500")))

        def wait_for_traffic() -> None:
            wait_until(
                lambda: all(h.instance in load.reached[route] for h in hosts for route in ROUTES),
                what=lambda: f"each route reaches each instance: {load.reached} {load.failures}",
            )

        def deploy() -> None:
            wait_until(lambda: load.slow["picker"], what="slow requests are in progress")
            while True:
                for host in hosts:
                    host.stop()
                    host.start(stack)
                    time.sleep(5)  # as in the manual
                wait_for_traffic()
                if load.sent.total() >= requests_min:
                    return

        asyncio.run(load.run_during(deploy, rate))
        return load
