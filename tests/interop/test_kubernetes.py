"""Real agents publish the Services of a real Kubernetes API server."""

import asyncio
import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psutil
import pytest
from dnslib import DNSRecord

from tests.interop.browser import Browser
from tests.interop.init_cluster import Cluster
from tests.interop.kubernetes import ApiServer, api_server, path_of
from tests.interop.processes import Child, Svcmesh, killed_on_exit, running, wait_until
from tests.support.networks import temporary_network
from tests.svcmesh.agent.xds_client import XdsClient
from tests.svcmesh.integrations.kubernetes.objects import endpoint_slice, pod, service

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]
SVCMESH = [sys.executable, "-m", "svcmesh_cli"]
SERVER = "127.0.0.2"


@pytest.fixture
def kubernetes(tmp_path: Path) -> Iterator[ApiServer]:
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    with temporary_network(), api_server(tmp_path) as server:
        yield server


def lookup(name: str, at: str = SERVER) -> list[str]:
    """Return the distinct addresses of a service in DNS."""
    query = DNSRecord.question(f"{name}.service.consul").pack()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(30)
        client.connect((at, 8600))
        client.send(query)
        return sorted({str(one.rdata) for one in DNSRecord.parse(client.recv(4096)).rr})


def cli(*words: str, at: str = SERVER, token: str = "") -> str:
    variables = {"CONSUL_HTTP_ADDR": f"{at}:8500", "CONSUL_HTTP_TOKEN": token}
    done = subprocess.run(
        [*SVCMESH, *words], env=os.environ | variables, capture_output=True, text=True
    )
    return done.stdout + done.stderr


def start_server(folder: Path) -> Svcmesh:
    return Svcmesh("s1", SERVER, folder, "-server", "-bootstrap-expect=1", "-grpc-port=8502", "-ui")


def start_watcher(number: int, kubernetes: ApiServer, folder: Path, **settings: object) -> Svcmesh:
    file = folder / f"k{number}.json"
    block = {"cluster": "east", **kubernetes.settings}
    file.write_text(json.dumps({"kubernetes": block, "retry_join": [SERVER], **settings}))
    return Svcmesh(f"k{number}", f"127.0.0.{2 + number}", folder, f"-config-file={file}")


def publishers(server: Svcmesh, name: str = "web") -> list[str]:
    rows = server.http(f"/v1/health/service/{name}?passing")
    return sorted(row["Node"]["Node"] for row in rows)


def test_every_reader_has_the_pods_and_explanations_name_them(kubernetes, tmp_path) -> None:
    # More Services than fit in one page of a list.
    for number in range(260):
        kubernetes.apply(service(f"a{number}", sync=None))
    kubernetes.publish("web", pod("10.1.0.1", "web-0"), pod("10.1.0.2", "web-1"))
    kubernetes.apply(service(name="web", tags="<img src=x>,\x1b[2J"))
    kubernetes.apply(service("bad", weight="\x1b[2J"))
    server, agent = start_server(tmp_path), start_watcher(1, kubernetes, tmp_path)
    with running(server, agent):
        wait_until(lambda: lookup("web") == ["10.1.0.1", "10.1.0.2"], what=agent.output)
        unready = pod("10.1.0.2", "web-1", ready=False)
        kubernetes.apply(endpoint_slice("web", pod("10.1.0.1", "web-0"), unready))
        wait_until(lambda: lookup("web") == ["10.1.0.1"], what=agent.output)

        (tmp_path / "in").write_text("{% for one in servers('web') %}{{ one.at }};{% endfor %}")
        cli("template", "-once", f"-template={tmp_path}/in:{tmp_path}/out")
        assert (tmp_path / "out").read_text() == "10.1.0.1:8080;"
        asyncio.run(wait_for_xds(b"10.1.0.1"))
        assert server.http("/v1/health/connect/web") == []

        reason = "Pod web-1 is not ready (Service shop/web, cluster east)"
        server.register(Name="web", Address="10.9.0.1")
        for text in (cli("why", "web"), cli("resolve", "web"), cli("changes")):
            assert reason in " ".join(text.split())
            assert "k8s:east:shop:web:web-0" in text
        report = " ".join(cli("doctor", at=agent.address).split())
        assert "Service shop/bad: is not published" in report
        assert "\x1b" not in report + agent.output() + cli("catalog", "services", "-tags")

        with Browser(tmp_path) as browser:
            page = browser.open(f"http://{SERVER}:8500/ui/dc1/services/web")
            page.wait_for("k8s:east:shop:web:web-1", reason, "<img src=x>")
            assert page.errors == []


async def wait_for_xds(address: bytes) -> None:
    loop = asyncio.get_running_loop()
    transport, client = await loop.create_connection(lambda: XdsClient("web"), SERVER, 8502)
    try:
        async with asyncio.timeout(60):
            while address not in client.received:  # noqa: ASYNC110 -- polls an external state
                await asyncio.sleep(0.05)
    finally:
        transport.abort()


def test_instances_outlast_a_silent_and_a_restarted_api_server(kubernetes, tmp_path) -> None:
    kubernetes.publish("web", pod("10.1.0.1"))
    server, agent = start_server(tmp_path), start_watcher(1, kubernetes, tmp_path)
    with running(server, agent):
        wait_until(lambda: lookup("web") == ["10.1.0.1"], what=agent.output)
        kubernetes.child.process.send_signal(signal.SIGSTOP)
        wait_until(lambda: not publishers(server, "kubernetes-sync"), what=agent.output)
        assert "does not respond" in " ".join(cli("doctor", at=agent.address).split())
        assert lookup("web") == ["10.1.0.1"]
        kubernetes.child.kill()
        kubernetes.child.begin()
        kubernetes.wait_until_up()
        kubernetes.apply(endpoint_slice("web", pod("10.1.0.2")))
        wait_until(lambda: lookup("web") == ["10.1.0.2"], what=agent.output)
        wait_until(lambda: publishers(server, "kubernetes-sync"), what=agent.output)


def test_standby_takes_over_after_a_stop_a_leave_and_a_silent_failure(kubernetes, tmp_path) -> None:
    kubernetes.publish("web", pod("10.1.0.1"))
    server = start_server(tmp_path)
    first = start_watcher(1, kubernetes, tmp_path, leave_on_terminate=False)
    with running(server, first):
        wait_until(lambda: publishers(server) == ["k1"], what=first.output)
        second = start_watcher(2, kubernetes, tmp_path)

        def wait_for_standby() -> None:
            # An agent hands over only to a standby that its own catalog lists.
            for agent in (server, first, second):
                wait_until(
                    lambda at=agent: publishers(at, "kubernetes-sync") == ["k1", "k2"], what="both"
                )

        with running(second):
            for stopping, successor in ((first, "k2"), (second, "k1")):
                wait_for_standby()
                stopping.process.terminate()
                while stopping.process.poll() is None:
                    assert lookup("web") == ["10.1.0.1"]
                wait_until(lambda name=successor: publishers(server) == [name], what=successor)
                stopping.begin()
            wait_for_standby()
            first.process.send_signal(signal.SIGSTOP)
            wait_until(lambda: publishers(server) == ["k2"], what=second.output)
            first.process.send_signal(signal.SIGCONT)
            wait_until(lambda: len(server.http("/v1/catalog/service/web")) == 1, what=first.output)
            assert publishers(server) == ["k2"]


def apply_manifest(kubernetes: ApiServer) -> dict[str, Any]:
    """Apply the example manifest, and return the stored objects by kind."""
    stored = {}
    for document in (ROOT / "examples/kubernetes/svcmesh.yaml").read_text().split("\n---\n"):
        head = dict(re.findall(r"^(apiVersion|kind): (\S+)", document, re.MULTILINE))
        metadata = dict(
            re.findall(
                r"^  (name|namespace): (\S+)", document.partition("\nmetadata:")[2], re.MULTILINE
            )
        )
        stored[head["kind"]] = kubernetes.apply({**head, "metadata": metadata}, yaml=document)
    return stored


class Pod:
    """Runs the commands of the manifest's containers, as the kubelet would."""

    def __init__(self, number: int, stored: dict[str, Any], kubernetes: ApiServer, folder: Path):
        self.name, self._number, self._kubernetes = f"svcmesh-{number}", number, kubernetes
        self._spec = stored["StatefulSet"]["spec"]["template"]["spec"]
        self._settings = stored["ConfigMap"]["data"] | {"SERVER": SERVER}
        self._volume = folder / self.name

    def start(self, address: str, join_token: str) -> Child:
        (init,), (agent,) = self._spec["initContainers"], self._spec["containers"]
        done = subprocess.run(self._command(init, address, join_token), capture_output=True)
        assert done.returncode == 0, done.stderr
        # These pods share a network namespace, and have no mounted service account.
        files = (
            f'token_file = "{self._kubernetes.token_file}" ca_file = "{self._kubernetes.ca_file}"'
        )
        flags = [f"-http-port={8510 + self._number}", f"-hcl=kubernetes {{ {files} }}"]
        command = [*self._command(agent, address, ""), *flags]
        return Child(command, self._volume.with_suffix(".log"))

    def outdate_saved_addresses(self) -> None:
        """Leave the volume without a working address, as if all other agents had moved."""
        (self._volume / "agent/serf/peers.json").unlink()
        settings = self._volume / "config/svcmesh.hcl"
        text = settings.read_text()
        assert SERVER in text
        settings.write_text(text.replace(SERVER, "127.0.0.9"))

    def _command(self, container: dict[str, Any], address: str, join_token: str) -> list[str]:
        sources = {"metadata.name": self.name, "status.podIP": address, "token": join_token}
        variables = self._settings | {
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": "6443",
        }
        for one in container["env"]:
            (source,) = one["valueFrom"].values()
            if value := sources[source.get("fieldPath") or source["key"]]:
                variables[one["name"]] = value
        (mount,) = container["volumeMounts"]
        words = (
            re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], word).replace(
                mount["mountPath"], str(self._volume)
            )
            for word in container["command"][1:]
        )
        return ["env", *(f"{name}={value}" for name, value in variables.items()), *SVCMESH, *words]


def manual_command(start: str) -> list[str]:
    """Return the arguments of the command in kubernetes.md that begins with `start`."""
    page = (ROOT / "docs/integrate/kubernetes.md").read_text().replace("\\\n", "")
    found = re.search(rf"\$ svcmesh ({start}[^']*?(?:'[^']*')?)\n", page)
    return shlex.split(found[1], comments=True)


def test_manifest_and_manual_work_with_a_cluster_from_init(kubernetes, tmp_path) -> None:
    stored = apply_manifest(kubernetes)
    account = path_of(stored["ServiceAccount"])
    issued = kubernetes.request(f"{account}/token", "POST", {"spec": {}})
    kubernetes.token_file.write_text(issued["status"]["token"])
    kubernetes.publish("web", pod("10.1.0.1"))
    kubernetes.publish("vault", pod("10.1.1.1"))
    with ExitStack() as cleanup:
        cluster = Cluster(tmp_path, cleanup)
        server = cluster.first_server(SERVER)

        def run(words: list[str]) -> str:
            return cli(*words, token=cluster.management)

        def start(one: Pod, address: str, join_token: str = "") -> Child:
            child = one.start(address, join_token)
            cleanup.enter_context(killed_on_exit(child))
            return child

        def watchers() -> list[str]:
            rows = server.http("health/service/kubernetes-sync?passing")
            return sorted(row["Node"]["Address"] for row in rows)

        join_token = re.search(r"svcmesh1\.\S+", run(manual_command("join-token create")))[0]
        pods = [Pod(number, stored, kubernetes, tmp_path) for number in range(2)]
        first, second = (
            start(pods[0], "127.0.0.3", join_token),
            start(pods[1], "127.0.0.4", join_token),
        )
        wait_until(
            lambda: 'service:write on "kubernetes-sync"' in first.output(), what=first.output
        )
        assert (watchers(), lookup("web")) == ([], [])

        run(manual_command("acl policy create"))
        for token in server.http("acl/tokens"):
            if token["Description"].startswith("Agent token of east-svcmesh-"):
                words = [
                    re.sub("(?<=-accessor-id=).*", token["AccessorID"], word)
                    for word in manual_command("acl token update")
                ]
                run(words)
        wait_until(lambda: watchers() == ["127.0.0.3", "127.0.0.4"], what=first.output)
        wait_until(lambda: lookup("web", "127.0.0.4") == ["10.1.0.1"], what=second.output)
        assert lookup("vault") == []
        sockets = psutil.Process(first.process.pid).net_connections("tcp")
        listening = {one.laddr for one in sockets if one.status == psutil.CONN_LISTEN}
        assert listening == {("127.0.0.1", 8510), ("127.0.0.3", 8301), ("127.0.0.3", 8600)}

        # Pods return with new addresses, after a stop or a crash, and the Secret is gone.
        # The first one can join only through the current value of SERVER.
        first.terminate()
        pods[0].outdate_saved_addresses()
        first = start(pods[0], "127.0.0.5")
        second.kill()
        second = start(pods[1], "127.0.0.6")
        wait_until(lambda: watchers() == ["127.0.0.5", "127.0.0.6"], what=second.output)
        wait_until(lambda: lookup("web") == ["10.1.0.1"], what=first.output)

        machine = {"Name": "web", "Address": "10.9.0.1", "Port": 8080, "Tags": ["vm"]}
        server.http("agent/service/register", machine)
        run(manual_command("routing set"))
        wait_until(lambda: lookup("web") == ["10.1.0.1"], what="the cluster is preferred")
        kubernetes.apply(endpoint_slice("web", pod("10.1.0.1", ready=False)))
        wait_until(lambda: lookup("web") == ["10.9.0.1"], what="failover to the machine")
