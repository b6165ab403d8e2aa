"""Load balancers configured as in the manual track all instances and survive agent restarts."""

import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.following import Instance, assert_tracks_instances, call_web, web_servers
from tests.interop.manual import snippet, snippets
from tests.interop.processes import (
    Child,
    Svcmesh,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

ADDRESS = "127.0.85.2"
ENVOY = Path(__file__).parents[2] / "examples" / "grpc" / "envoy.yaml"

HAPROXY = f"""
defaults
    mode http
    timeout connect 30s
    timeout client 30s
    timeout server 30s
frontend front
    bind {ADDRESS}:8080
    default_backend web
"""
NGINX = f"""
worker_processes 1;
pid {{folder}}/nginx.pid;
error_log stderr;
events {{{{}}}}
http {{{{
    access_log off;
    include {{folder}}/upstream.conf;
    server {{{{ listen {ADDRESS}:8080; location / {{{{ proxy_pass http://web; }}}} }}}}
}}}}
"""
TRAEFIK = f"""
global: {{checkNewVersion: false, sendAnonymousUsage: false}}
entryPoints: {{web: {{address: "{ADDRESS}:8080"}}}}
"""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Svcmesh]:
    with running(Svcmesh("n1", ADDRESS, tmp_path, "-grpc-port=8502")) as subject:
        yield subject


@pytest.fixture
def instances() -> Iterator[list[Instance]]:
    with web_servers(ADDRESS) as found:
        yield found


def call(count: int) -> set[int]:
    return call_web(ADDRESS, count)


def test_haproxy(agent: Svcmesh, instances: list[Instance], tmp_path: Path) -> None:
    program = require_program("haproxy")
    (tmp_path / "haproxy.cfg").write_text(HAPROXY + snippet("HAProxy", ADDRESS))
    haproxy = Child([program, "-db", "-f", f"{tmp_path}/haproxy.cfg"], tmp_path / "haproxy.log")
    with killed_on_exit(haproxy):
        assert_tracks_instances(agent, instances, call, haproxy.output)


def test_nginx(agent: Svcmesh, instances: list[Instance], tmp_path: Path) -> None:
    program = f"{require_program('nginx')} -c {tmp_path}/nginx.conf"
    template, command = snippets("nginx", ADDRESS)
    (tmp_path / "upstream.j2").write_text(template)
    (tmp_path / "nginx.conf").write_text(NGINX.format(folder=tmp_path))
    command = command.replace("/etc/nginx/conf.d", str(tmp_path)).replace(
        "nginx -s", program + " -s"
    )
    words = [
        sys.executable,
        "-m",
        "svcmesh_cli",
        *shlex.split(command)[1:],
        f"-http-addr={ADDRESS}:8500",
    ]
    renderer = Child(words, tmp_path / "template.log", cwd=tmp_path)
    with killed_on_exit(renderer):
        wait_until((tmp_path / "upstream.conf").exists, what=renderer.output)
        nginx = Child([*program.split(), "-g", "daemon off;"], tmp_path / "nginx.log")

        def has_one_worker() -> bool:
            """Return False during a reload, when the old and the new worker both run."""
            parent = f"\nPPid:\t{nginx.process.pid}\n"
            files = Path("/proc").glob("[0-9]*/status")
            return sum(parent in file.read_text(errors="replace") for file in files) == 1

        try:
            wait_until((tmp_path / "nginx.pid").exists, what=nginx.output)
            assert_tracks_instances(
                agent,
                instances,
                call,
                lambda: renderer.output() + nginx.output(),
                has_reloaded=has_one_worker,
            )
        finally:
            nginx.terminate()  # SIGTERM also stops its workers


def test_envoy(agent: Svcmesh, instances: list[Instance], tmp_path: Path) -> None:
    program = require_program("envoy")
    # The example file must contain the manual's cluster configuration.
    lines = snippets("Envoy", ADDRESS)[0].splitlines()[1:]
    text = ENVOY.read_text()
    assert all(line.partition("#")[0].rstrip() in text for line in lines)
    (tmp_path / "envoy.yaml").write_text(text.replace("127.0.0.2", ADDRESS))
    command = [program, "-c", f"{tmp_path}/envoy.yaml", "--concurrency", "1", "-l", "warning"]
    envoy = Child(command, tmp_path / "envoy.log")
    with killed_on_exit(envoy):
        assert_tracks_instances(agent, instances, call, envoy.output)


def test_traefik(agent: Svcmesh, instances: list[Instance], tmp_path: Path) -> None:
    program = require_program("traefik")
    providers, command = snippets("Traefik", ADDRESS)
    (tmp_path / "traefik.yaml").write_text(TRAEFIK + providers)
    words = shlex.split(command.replace("\\\n", ""))
    tags = [word.removeprefix("-tag=") for word in words if word.startswith("-tag=")]
    traefik = Child([program, f"--configFile={tmp_path}/traefik.yaml"], tmp_path / "traefik.log")
    with killed_on_exit(traefik):
        assert_tracks_instances(agent, instances, call, traefik.output, Tags=tags)
