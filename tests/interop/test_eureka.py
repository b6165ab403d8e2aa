"""Real Eureka clients register with an agent and discover services through it."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.interop.following import MANY, Instance, assert_tracks_instances
from tests.interop.manual import snippet
from tests.interop.processes import (
    Child,
    Svcmesh,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

ADDRESS = "127.0.82.2"
NODE_MODULES = Path(__file__).parents[2] / ".venv" / "node_modules"

SERVER = snippet("Spring", ADDRESS).partition('defaultZone: "')[2].partition('"')[0]

JS_CLIENT = f"""
const {{ Eureka }} = require('{NODE_MODULES}/eureka-js-client');
const client = new Eureka({{
  shouldUseDelta: true,
  eureka: {{ host: '{ADDRESS}', port: 8761, heartbeatInterval: 500, registryFetchInterval: 500 }},
  instance: {{
    app: 'jsapp', vipAddress: 'jsapp', hostName: '{ADDRESS}', ipAddr: '{ADDRESS}',
    port: {{ $: 9090, '@enabled': true }}, dataCenterInfo: {{ name: 'MyOwn' }},
  }},
}});
client.logger.level('warn');
client.start();
const looking = setInterval(() => {{
  const ports = client.getInstancesByAppId('WEB').map((one) => one.port.$);
  if (!ports.length) return;
  clearInterval(looking);
  client.stop(() => {{ console.log('found', ports); process.exit(0); }});
}}, 100);
"""


PYTHON_CLIENT = f"""
import asyncio, sys
from py_eureka_client.eureka_client import EurekaClient

client = EurekaClient(
    eureka_server="{SERVER}", app_name="shop", instance_host="{ADDRESS}",
    instance_ip="{ADDRESS}", instance_port=8080, renewal_interval_in_secs=1,
    metadata=dict(zone="a"),
)

async def main():
    await client.start()
    for line in sys.stdin:
        if line == "out\\n":
            await client.status_update("OUT_OF_SERVICE")
        elif line == "back\\n":
            await client.delete_status_override()
        elif line == "end\\n":
            break
        application = client.applications.get_application("WEB")
        say(one.port.port for one in application.up_instances)
    await client.stop()
    say([])

def say(ports):
    # Use a single write, because the client's thread also writes to stdout.
    print(" ".join(["ports", *map(str, ports)]) + "\\n", end="", flush=True)

asyncio.run(main())
"""
"""A client that reads commands from stdin and prints the ports of `web` after each one."""


@contextmanager
def python_client() -> Iterator[Callable[..., set[int]]]:
    """Yield a function that sends a command and returns the client's ports for `web`."""
    # Use a separate process, because the client never stops its thread.
    with subprocess.Popen(
        [sys.executable, "-c", PYTHON_CLIENT],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as client:

        def found(command: str = "") -> set[int]:
            assert client.stdout is not None
            print(command, file=client.stdin, flush=True)
            # Skip the client's log output.
            said = next(line for line in client.stdout if line.startswith("ports"))
            return {*map(int, said.split()[1:])}

        try:
            yield found
        finally:
            client.kill()


def test_eureka_instances_and_catalog_services_are_visible_to_each_other(tmp_path: Path) -> None:
    agent = Svcmesh("n1", ADDRESS, tmp_path, "-eureka-port=8761")

    def passing() -> list[int]:
        found = agent.http("/v1/health/service/shop?passing")
        return [entry["Service"]["Port"] for entry in found]

    with running(agent), python_client() as found:
        wait_until(lambda: passing() == [8080], what="Consul's API has the instance")
        (entry,) = agent.http("/v1/health/service/shop")
        assert entry["Service"]["Meta"]["zone"] == "a"
        agent.register(Name="web", Address=ADDRESS, Port=80)
        wait_until(lambda: found() == {80}, what="the client has the service")
        found("out")
        wait_until(lambda: passing() == [], what="it is out of service for all")
        found("back")
        wait_until(lambda: passing() == [8080], what="it is back")
        agent.http("/v1/agent/service/deregister/web", method="PUT")
        wait_until(lambda: found() == set(), what="the service is gone for the client")
        found("end")
        wait_until(lambda: passing() == [], what="the instance is gone")


def test_python_client_tracks_all_instances_across_an_agent_restart(tmp_path: Path) -> None:
    agent = Svcmesh("n1", ADDRESS, tmp_path, "-eureka-port=8761")
    # No servers are needed: the test checks only the client's instance list.
    instances = [Instance(ADDRESS, port, port) for port in range(9000, 9000 + MANY)]
    with running(agent), python_client() as found:
        assert_tracks_instances(
            agent, [*instances, Instance("fd00::1", 80, 80)], lambda _: found(), str
        )
        found("end")


def test_node_client_registers_and_fetches_deltas(tmp_path: Path) -> None:
    node = require_program("node")
    if not (NODE_MODULES / "eureka-js-client").exists():
        pytest.skip("eureka-js-client is not installed")
    agent = Svcmesh("n1", ADDRESS, tmp_path, "-eureka-port=8761")
    with running(agent):
        # Start the client after the agent, because it retries registration for only a few seconds.
        client = Child([node, "-e", JS_CLIENT], tmp_path / "client.log")
        with killed_on_exit(client):
            wait_until(lambda: agent.http("/v1/health/service/jsapp?passing"), what="it registers")
            agent.register(Name="web", Address=ADDRESS, Port=80)
            wait_until(lambda: "found [ 80 ]" in client.output(), what=client.output)
            wait_until(lambda: agent.http("/v1/health/service/jsapp") == [], what="it is gone")
