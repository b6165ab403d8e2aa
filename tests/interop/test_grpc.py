"""gRPC clients (`xds:///web`) and Envoy track a service's instances through xDS."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError

import grpc
import pytest

from tests.interop.following import MANY, Instance, assert_tracks_instances
from tests.interop.grpc_backend import ADDRESS, Backend
from tests.interop.manual import snippet
from tests.interop.processes import (
    Child,
    Svcmesh,
    fetch,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)
from tests.support.networks import has_ipv6

pytestmark = pytest.mark.interop

EXAMPLE = Path(__file__).parents[2] / "examples" / "grpc"
NODE_MODULES = Path(__file__).parents[2] / ".venv" / "node_modules"


NODE_CLIENT = f"""
const grpc = require('{NODE_MODULES}/@grpc/grpc-js');
require('{NODE_MODULES}/@grpc/grpc-js-xds').register();
const client = new grpc.Client('xds:///web', grpc.credentials.createInsecure());
const same = (bytes) => bytes;
const ask = () => new Promise((answer) => {{
  const options = {{ deadline: Date.now() + 60000 }};
  client.makeUnaryRequest('/test/Port', same, same, Buffer.alloc(0), new grpc.Metadata(), options,
    (error, value) => answer(error ? -1 : Number(value)));
}});
require('readline').createInterface({{ input: process.stdin }}).on('line', async (count) => {{
  const answers = new Set();
  for (let left = Number(count); left && !answers.has(-1); left -= 1) answers.add(await ask());
  console.log([...answers].join(' '));
}}).on('close', () => process.exit(0));
"""
"""A Node.js client that reads a number of calls from stdin and prints the distinct responses."""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Svcmesh]:
    with running(Svcmesh("n1", ADDRESS, tmp_path, "-grpc-port=8502")) as subject:
        yield subject


@pytest.fixture
def backends() -> Iterator[list[Backend]]:
    group = [Backend() for _ in range(3)]
    yield group
    for backend in group:
        backend.server.stop(None)


@pytest.fixture
def instances() -> Iterator[list[Instance]]:
    """Yield `MANY` instances, most of which share one server, plus an IPv6 one if possible."""
    others = Backend(ports=MANY - 3)
    group = [Backend(), Backend(), others, Backend()]
    found = [Instance(ADDRESS, port, one.port) for one in group for port in one.ports]
    if has_ipv6():
        group.append(Backend("[::1]"))
        found.append(Instance("::1", group[-1].port, group[-1].port))
    yield found
    for backend in group:
        backend.server.stop(None)


@pytest.fixture
def channel(agent: Svcmesh) -> Iterator[grpc.Channel]:
    # gRPC caches GRPC_XDS_BOOTSTRAP for the whole process, and another test file uses it.
    bootstrap = ("grpc.TEST_ONLY_DO_NOT_USE_IN_PROD.xds_bootstrap_config", snippet("gRPC", ADDRESS))
    with grpc.insecure_channel("xds:///web", [bootstrap]) as subject:
        yield subject


def test_calls_go_to_the_instances_of_a_service(
    agent: Svcmesh, channel: grpc.Channel, backends: list[Backend]
) -> None:
    rpc = channel.unary_unary("/test/Port")

    def reached() -> set[int]:
        try:
            return {int(rpc(b"", timeout=5)) for _ in range(9)}
        except grpc.RpcError:
            return set()

    def wait_for_instances(wanted: set[int], what: str) -> None:
        wait_until(lambda: reached() == wanted, what=lambda: f"{what}\n{agent.output()}")

    ports = [backend.port for backend in backends]
    wait_for_instances(set(), "no instances")
    for number, port in enumerate(ports):
        agent.register(Name="web", ID=f"web-{number}", Address=ADDRESS, Port=port)
        wait_for_instances(set(ports[: number + 1]), "an instance was added")
    agent.http("/v1/agent/service/deregister/web-0", method="PUT")
    wait_for_instances(set(ports[1:]), "an instance was removed")
    agent.http("/v1/agent/service/maintenance/web-1?enable=true", method="PUT")
    wait_for_instances({ports[2]}, "an instance is in maintenance")


def test_python_client_tracks_instances_across_an_agent_restart(
    agent: Svcmesh, channel: grpc.Channel, instances: list[Instance]
) -> None:
    rpc = channel.unary_unary("/test/Port")

    def call(count: int) -> set[int]:
        try:
            return {int(rpc(b"", timeout=60)) for _ in range(count)}
        except grpc.RpcError:
            return {-1}

    assert_tracks_instances(agent, instances, call, str)


def test_node_client_tracks_instances_across_an_agent_restart(
    agent: Svcmesh, instances: list[Instance], tmp_path: Path
) -> None:
    node = require_program("node")
    if not (NODE_MODULES / "@grpc" / "grpc-js-xds").exists():
        pytest.skip("@grpc/grpc-js-xds is not installed")
    bootstrap = tmp_path / "bootstrap.json"
    bootstrap.write_text(snippet("gRPC", ADDRESS))
    with subprocess.Popen(
        [node, "-e", NODE_CLIENT],
        env={**os.environ, "GRPC_XDS_BOOTSTRAP": str(bootstrap)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as client:
        assert client.stdin is not None
        assert client.stdout is not None

        def call(count: int) -> set[int]:
            print(count, file=client.stdin, flush=True)
            return {*map(int, client.stdout.readline().split())}

        # Use few instances: with any xDS server, this client takes seconds to connect to many.
        assert_tracks_instances(agent, [*instances[:2], instances[-1]], call, str)
        client.stdin.close()


def test_envoy_forwards_requests_to_the_instances_of_a_service(
    agent: Svcmesh, tmp_path: Path
) -> None:
    program = require_program("envoy")
    file = tmp_path / "envoy.yaml"
    file.write_text((EXAMPLE / "envoy.yaml").read_text().replace("127.0.0.2", ADDRESS))
    envoy = Child([program, "-c", str(file), "--concurrency", "1"], tmp_path / "envoy.log")

    def answers() -> bool:
        # The agent's HTTP API serves as the backend.
        return fetch(f"http://{ADDRESS}:8080/v1/status/leader") != b""

    with killed_on_exit(envoy):
        agent.register(Name="web", Address=ADDRESS, Port=8500)
        wait_until(answers, what=lambda: f"an instance is up\n{envoy.output()}{agent.output()}")
        agent.http("/v1/agent/service/deregister/web", method="PUT")

        def is_refused() -> bool:
            try:
                return not answers()
            except HTTPError as error:
                return error.code == 503

        wait_until(is_refused, what="the instance was removed")
