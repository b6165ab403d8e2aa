"""`svcmesh template` with the example templates and real HAProxy and nginx processes."""

import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from svcmesh.integrations.templates.haproxy import DRAIN_S_MIN
from tests.interop.following import assert_tracks_instances, call_web, web_servers
from tests.interop.haproxy_backend import Backend
from tests.interop.processes import (
    PATIENCE_S,
    Child,
    Svcmesh,
    fetch,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)
from tests.interop.templates import ADDRESS, template

pytestmark = pytest.mark.interop

EXAMPLES = Path(__file__).parents[2] / "examples" / "templates"


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Svcmesh]:
    with running(Svcmesh("n1", ADDRESS, tmp_path)) as subject:
        yield subject


@pytest.fixture
def backends() -> Iterator[list[Backend]]:
    group = [Backend() for _ in range(2)]
    yield group
    for backend in group:
        backend.close()


def example(name: str, folder: Path) -> Path:
    """Copy an example template to `folder`, with this test's address and paths."""
    text = (EXAMPLES / name).read_text().replace("127.0.0.2", ADDRESS).replace("/tmp", str(folder))
    (folder / name).write_text(text)
    return folder / name


def reached(port: int) -> set[int]:
    try:
        return {int(fetch(f"http://{ADDRESS}:{port}/", timeout_s=5)) for _ in range(8)}
    except OSError:
        return set()


def test_haproxy_tracks_instances_without_a_reload(
    agent: Svcmesh, backends: list[Backend], tmp_path: Path
) -> None:
    program = require_program("haproxy")
    source, file = example("haproxy.cfg.j2", tmp_path), tmp_path / "haproxy.cfg"
    reloads = tmp_path / "reloads"
    flag = f"-template={source}:{file}:echo >>'{reloads}'"
    subprocess.run(template(flag, "-once", f"-check={program} -c -f %s"), check=True)
    haproxy = Child([program, "-db", "-f", str(file)], tmp_path / "haproxy.log")
    admin = tmp_path / "haproxy.sock"
    renderer = Child(template(flag, f"-haproxy={admin}"), tmp_path / "template.log")
    ports = [backend.port for backend in backends]

    def wait_for_instances(wanted: set[int]) -> None:
        wait_until(
            lambda: reached(8080) == wanted,
            what=lambda: f"{wanted} answer\n{renderer.output()}\n{haproxy.output()}",
        )

    with killed_on_exit(haproxy, renderer):
        # Without the admin socket, a change would trigger a reload.
        wait_until(admin.exists, what=lambda: f"HAProxy has started\n{haproxy.output()}")
        agent.register(Name="web", ID="web-0", Address=ADDRESS, Port=ports[0])
        wait_for_instances({ports[0]})
        agent.register(Name="web", ID="a b; c", Address=ADDRESS, Port=ports[1])
        wait_for_instances({*ports})
        agent.http("/v1/agent/service/deregister/web-0", method="PUT")
        wait_for_instances({ports[1]})
        agent.register(Name="web", ID="a b; c", Address=ADDRESS, Port=ports[0])
        wait_for_instances({ports[0]})
        agent.kill()
        assert reached(8080) == {ports[0]}
        assert str(ports[0]) in file.read_text()
    # The only reload is from `-once`, which created the file.
    assert reloads.read_text() == "\n"


def test_haproxy_tracks_many_instances_without_a_reload(agent: Svcmesh, tmp_path: Path) -> None:
    program = require_program("haproxy")
    source, file = example("haproxy.cfg.j2", tmp_path), tmp_path / "haproxy.cfg"
    flag = f"-template={source}:{file}:echo >>'{tmp_path}/reloads'"
    subprocess.run(template(flag, "-once"), check=True)
    haproxy = Child([program, "-db", "-f", str(file)], tmp_path / "haproxy.log")
    admin = tmp_path / "haproxy.sock"
    renderer = Child(template(flag, f"-haproxy={admin}"), tmp_path / "template.log")

    def call(count: int) -> set[int]:
        return call_web(ADDRESS, count)

    with killed_on_exit(haproxy, renderer), web_servers(ADDRESS) as instances:
        wait_until(admin.exists, what=haproxy.output)
        assert_tracks_instances(
            agent, instances, call, lambda: haproxy.output() + renderer.output()
        )
    assert (tmp_path / "reloads").read_text() == "\n"


def test_nginx_is_reloaded_with_the_validated_configuration(
    agent: Svcmesh, backends: list[Backend], tmp_path: Path
) -> None:
    program = require_program("nginx")
    source, file = example("nginx.conf.j2", tmp_path), tmp_path / "nginx.conf"
    subprocess.run(template(f"-template={source}:{file}", "-once"), check=True)
    nginx = Child([program, "-c", str(file), "-g", "daemon off;"], tmp_path / "nginx.log")
    reload = f"{program} -c {file} -s reload"
    renderer = Child(
        template(f"-template={source}:{file}:{reload}", f"-check={program} -t -q -c %s"),
        tmp_path / "template.log",
    )
    with killed_on_exit(renderer, nginx):
        # nginx cannot be reloaded until it has written its PID file.
        wait_until(
            (tmp_path / "nginx.pid").exists, what=lambda: f"nginx has started\n{nginx.output()}"
        )
        port = backends[0].port
        agent.register(Name="web", Address=ADDRESS, Port=port)
        wait_until(
            lambda: reached(8081) == {port},
            what=lambda: f"nginx forwards requests\n{renderer.output()}\n{nginx.output()}",
        )
        nginx.terminate()


@pytest.mark.parametrize("balancer", ["haproxy", "nginx"])
def test_canary_gets_the_share_that_routing_set_gives_it(
    agent: Svcmesh, tmp_path: Path, balancer: str
) -> None:
    program, is_haproxy = require_program(balancer), balancer == "haproxy"
    name, port = ("haproxy.cfg", 8080) if is_haproxy else ("nginx.conf", 8081)
    source, file, reloads = example(f"{name}.j2", tmp_path), tmp_path / name, tmp_path / "reloads"

    def set_share(percent: int) -> None:
        targets = f"-target=canary.web={percent}", f"-target=web={100 - percent}"
        command = [sys.executable, "-m", "svcmesh_cli", "routing", "set"]
        subprocess.run([*command, f"-http-addr={ADDRESS}:8500", *targets, "web"], check=True)

    def canary_percent(count: int) -> float:
        ports = Counter(int(fetch(f"http://{ADDRESS}:{port}/", timeout_s=30)) for _ in range(count))
        return 100 * ports[canary.port] / count

    canary, *_ = backends = [Backend() for _ in range(4)]
    set_share(0)
    for one in backends:
        tags = ["canary"] if one is canary else []
        agent.register(Name="web", ID=str(one.port), Address=ADDRESS, Port=one.port, Tags=tags)
    subprocess.run(template(f"-template={source}:{file}", "-once"), check=True)
    if is_haproxy:
        command, started = [program, "-db", "-f", str(file)], tmp_path / "haproxy.sock"
        flags = [f"-template={source}:{file}:echo >>'{reloads}'", f"-haproxy={started}"]
    else:
        command, started = [program, "-c", str(file), "-g", "daemon off;"], tmp_path / "nginx.pid"
        flags = [f"-template={source}:{file}:{program} -c {file} -s reload"]
    proxy = Child(command, tmp_path / "proxy.log")
    renderer = Child(template(*flags), tmp_path / "template.log")
    with killed_on_exit(renderer, proxy), ExitStack() as closing:
        for one in backends:
            closing.callback(one.close)
        closing.callback(proxy.terminate)
        wait_until(started.exists, what=proxy.output)
        for percent, tolerance in (0, 0), (10, 5), (100, 0), (0, 0):
            set_share(percent)
            expected = pytest.approx(percent, abs=tolerance)
            wait_until(
                lambda: canary_percent(40) == expected,  # noqa: B023
                what=lambda: f"the new share\n{renderer.output()}\n{proxy.output()}",
            )
            assert canary_percent(1000) == expected
    assert not reloads.exists()


@contextmanager
def tcp_haproxy(folder: Path, balance: str, *flags: str) -> Iterator[Callable[[int], None]]:
    """Run HAProxy and its template, and fail if that needs a reload.

    Yield a function that waits until the given number of servers get new connections.
    """
    program, file = require_program("haproxy"), folder / "haproxy.cfg"
    source, admin = example("haproxy.cfg.j2", folder), folder / "haproxy.sock"
    text = source.read_text().replace("mode http", "mode tcp").replace("30s", "1h")
    source.write_text(text.replace("roundrobin", balance).replace(" check inter 1s", ""))
    subprocess.run(template(f"-template={source}:{file}", "-once"), check=True)
    haproxy = Child([program, "-db", "-f", str(file)], folder / "haproxy.log")
    flag = f"-template={source}:{file}:touch '{folder}/reloaded'"
    renderer = Child(template(flag, f"-haproxy={admin}", *flags), folder / "template.log")

    def ready_count() -> int:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.connect(str(admin))
            sock.sendall(b"show stat -1 4 -1\n")
            return sock.recv(65536, socket.MSG_WAITALL).count(b",no check,")

    with killed_on_exit(haproxy, renderer):
        wait_until(ready_count, what=haproxy.output)
        yield lambda count: wait_until(lambda: ready_count() == count, what=renderer.output)
    assert not (folder / "reloaded").exists()


@contextmanager
def surviving_connection(listener: socket.socket) -> Iterator[None]:
    """Connect to `listener` through HAProxy, and check that the connection outlasts the block."""
    with socket.create_connection((ADDRESS, 8080), PATIENCE_S) as client:
        client.sendall(b"?")
        with listener.accept()[0] as server:
            yield
            server.sendall(b"!")
            assert client.recv(1) == b"!"


@pytest.mark.parametrize("balance", ["roundrobin", "source"])
def test_instance_in_maintenance_keeps_its_connection_and_returns_without_a_reload(
    agent: Svcmesh, tmp_path: Path, balance: str
) -> None:
    def omit_and_return() -> None:
        agent.http("/v1/agent/service/maintenance/web?enable=true", method="PUT")
        wait_for_servers(0)
        time.sleep(DRAIN_S_MIN + 2)  # long enough for an idle server to be deleted
        agent.http("/v1/agent/service/maintenance/web?enable=false", method="PUT")
        wait_for_servers(1)

    with socket.create_server((ADDRESS, 0)) as listener:
        agent.register(Name="web", Address=ADDRESS, Port=listener.getsockname()[1])
        with tcp_haproxy(tmp_path, balance) as wait_for_servers:
            omit_and_return()
            with surviving_connection(listener):
                omit_and_return()


def test_suspected_host_keeps_its_connection_and_returns_without_a_reload(tmp_path: Path) -> None:
    # The suspicion must not end in a failure, however slow the machine is.
    flags = (
        f"-retry-join={ADDRESS}",
        "-retry-interval=1s",
        "-hcl=gossip_lan { suspicion_mult = 99 }",
    )
    agents = [Svcmesh(f"n{n}", f"127.0.43.{n}", tmp_path, *flags) for n in range(2, 6)]
    first, second, _, paused = agents
    with running(*agents), socket.create_server((ADDRESS, 0)) as listener:
        paused.register(Name="web", Address=ADDRESS, Port=listener.getsockname()[1])
        wait_until(lambda: first.http("/v1/health/service/web?routed"), what=first.output)
        with (
            tcp_haproxy(tmp_path, "roundrobin") as wait_for_servers,
            surviving_connection(listener),
        ):
            for other in first, second:
                other.register(Name="web", Port=1)
            wait_for_servers(3)
            paused.process.send_signal(signal.SIGSTOP)
            wait_for_servers(2)
            time.sleep(DRAIN_S_MIN + 2)
            assert first.statuses()[paused.name] == "alive"
            paused.process.send_signal(signal.SIGCONT)
            wait_for_servers(3)


def test_connection_is_closed_at_the_drain_limit(agent: Svcmesh, tmp_path: Path) -> None:
    with socket.create_server((ADDRESS, 0)) as listener:
        agent.register(Name="web", Address=ADDRESS, Port=listener.getsockname()[1])
        with (
            tcp_haproxy(tmp_path, "roundrobin", "-haproxy-drain=7s"),
            socket.create_connection((ADDRESS, 8080), PATIENCE_S) as client,
            listener.accept()[0],
        ):
            removed_at = time.monotonic()
            agent.http("/v1/agent/service/deregister/web", method="PUT")
            assert client.recv(1) == b""
            assert time.monotonic() - removed_at >= 7
