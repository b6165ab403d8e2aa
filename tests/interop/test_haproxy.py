"""HAProxy tracks instances through SRV records, configured as in the manual."""

import shlex
import subprocess
import sys
import urllib.error
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.haproxy_backend import ADDRESS, Backend
from tests.interop.manual import PAGES, snippet, snippets
from tests.interop.processes import (
    Child,
    Svcmesh,
    fetch,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

FRONT = 8080

CONFIGURATION = f"""
global
    log stderr format raw local0
defaults
    mode http
    timeout connect 1s
    timeout client 5s
    timeout server 5s
frontend front
    bind {ADDRESS}:{FRONT}
    default_backend web
{snippet("HAProxy", ADDRESS)}
"""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Svcmesh]:
    with running(Svcmesh("n1", ADDRESS, tmp_path)) as subject:
        yield subject


@pytest.fixture
def haproxy(agent: Svcmesh, tmp_path: Path) -> Iterator[Child]:
    program = require_program("haproxy")
    file = tmp_path / "haproxy.cfg"
    file.write_text(CONFIGURATION)
    checked = subprocess.run([program, "-c", "-f", str(file)], capture_output=True, text=True)
    assert checked.returncode == 0, checked.stderr
    subject = Child([program, "-db", "-f", str(file)], tmp_path / "haproxy.log")
    with killed_on_exit(subject):
        yield subject


@pytest.fixture
def backends() -> Iterator[list[Backend]]:
    group = [Backend() for _ in range(3)]
    yield group
    for backend in group:
        backend.close()


def reached(count: int = 12) -> set[int]:
    """Return the ports that respond through HAProxy; 0 for HTTP errors, -1 for other errors."""
    ports = set()
    for _ in range(count):
        try:
            ports.add(int(fetch(f"http://{ADDRESS}:{FRONT}/", timeout_s=5)))
        except urllib.error.HTTPError:
            ports.add(0)
        except OSError:
            ports.add(-1)
    return ports


def test_haproxy_servers_track_the_instances_of_a_service(
    agent: Svcmesh, haproxy: Child, backends: list[Backend]
) -> None:
    wait_until(lambda: reached(1) == {0}, what="HAProxy without any server")
    ports = [backend.port for backend in backends]

    def wait_for_instances(wanted: set[int], what: str) -> None:
        wait_until(
            lambda: reached() == wanted,
            what=lambda: f"{what}: {reached()} is not {wanted}\n{haproxy.output()}",
        )

    for number, port in enumerate(ports):
        agent.register(Name="web", ID=f"web-{number}", Address=ADDRESS, Port=port)
        wait_for_instances(set(ports[: number + 1]), "an instance was added")
    agent.http("/v1/agent/service/deregister/web-0", method="PUT")
    wait_for_instances(set(ports[1:]), "an instance was removed")
    agent.http("/v1/agent/service/maintenance/web-1?enable=true", method="PUT")
    wait_for_instances({ports[2]}, "an instance is in maintenance")
    agent.http("/v1/agent/service/maintenance/web-1?enable=false", method="PUT")
    wait_for_instances(set(ports[1:]), "maintenance ended")
    agent.http("/v1/agent/service/deregister/web-1", method="PUT")
    agent.http("/v1/agent/service/deregister/web-2", method="PUT")
    wait_for_instances({0}, "no instances")


def test_blue_green_switch_on_shared_hosts_fails_no_request(
    agent: Svcmesh, haproxy: Child, backends: list[Backend]
) -> None:
    (recipe,) = snippets("Blue-green", ADDRESS, PAGES["routing-recipes.md"])
    prepare, switch = (shlex.split(line, comments=True) for line in recipe.splitlines())
    blue, green = {backends[0].port}, {backends[1].port, backends[2].port}

    def apply(command: list[str], wanted: set[int]) -> set[int]:
        """Run a command, and return all that responds until the traffic has moved."""
        seen = set[int]()

        def has_moved() -> bool:
            seen.update(ports := reached())
            return ports == wanted

        environment = {"CONSUL_HTTP_ADDR": f"{ADDRESS}:8500"}
        subprocess.run([sys.executable, "-m", *command], env=environment, check=True)
        wait_until(has_moved, what=haproxy.output, every_s=0.01)
        return seen

    for port in blue | green:
        tag = "blue" if port in blue else "green"
        agent.register(Name="web", ID=f"web-{port}", Port=port, Tags=[tag])
    apply(prepare, blue)
    for command, wanted in [(switch, green), (prepare, blue)] * 3:
        assert apply(command, wanted) <= blue | green, haproxy.output()
