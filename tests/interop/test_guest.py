"""A svcmesh agent in coexistence mode in a real Consul cluster."""

import json
import os
import shutil
import socket
import struct
from collections.abc import Iterator

import pytest
from cryptography import x509

from tests.interop.consul_agent import Consul
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

pytestmark = pytest.mark.interop

CONSUL = os.environ.get("CONSUL_BINARY") or shutil.which("consul")
CONSUL_ADDRESS, SVCMESH_ADDRESS = "127.0.59.1", "127.0.59.3"


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Consul, Svcmesh]]:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    folder = tmp_path_factory.mktemp("guest")
    consul = Consul(folder)
    svcmesh = Svcmesh(
        "ours",
        SVCMESH_ADDRESS,
        folder,
        f"-retry-join={CONSUL_ADDRESS}",
        "-retry-interval=1s",
        "-server",
        "-bootstrap-expect=1",
        f'-hcl=consul {{ servers = ["{CONSUL_ADDRESS}:8500"] }}',
    )
    with killed_on_exit(consul, svcmesh):
        svcmesh.wait_until_up()
        wait_until(
            lambda: svcmesh.statuses() == {"ours": "alive", "theirs": "alive"},
            what=lambda: f"svcmesh has joined\n{svcmesh.output()}\n{consul.output()}",
        )
        wait_until(lambda: consul.http("/v1/health/node/ours"), what="the serfHealth check")
        yield consul, svcmesh


def test_local_services_are_synced_to_the_consul_catalog(agents: tuple[Consul, Svcmesh]) -> None:
    consul, svcmesh = agents
    check = {"CheckID": "c", "TTL": "60s", "Status": "passing"}
    svcmesh.register(Name="web", Port=80, Tags=["v1"], Address="10.9.9.9", Check=check)
    wait_until(lambda: len(consul.http("/v1/health/service/web?passing")) == 1, what="web is there")
    (found,) = consul.http("/v1/health/service/web?passing")
    assert found["Node"]["Node"] == "ours"
    assert found["Service"]["TaggedAddresses"]["lan_ipv4"] == {"Address": "10.9.9.9", "Port": 80}
    assert {check["CheckID"]: check["Type"] for check in found["Checks"]} == {
        "serfHealth": "",
        "c": "ttl",
    }
    svcmesh.http("/v1/agent/service/deregister/web", method="PUT")
    wait_until(lambda: consul.http("/v1/health/service/web") == [], what="web is gone")


def test_kv_and_session_requests_are_forwarded_to_consul(agents: tuple[Consul, Svcmesh]) -> None:
    consul, svcmesh = agents
    assert svcmesh.http("/v1/kv/a", method="PUT", body=1) is True
    assert consul.http("/v1/kv/a")[0]["Value"] == "MQ=="
    session = svcmesh.http("/v1/session/create", method="PUT")["ID"]
    assert consul.http(f"/v1/session/info/{session}")[0]["Node"] == "ours"


def test_dns_resolves_names_from_the_consul_catalog(agents: tuple[Consul, Svcmesh]) -> None:
    labels = b"".join(bytes([len(one)]) + one for one in (b"consul", b"service", b"consul"))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(30)
        sock.connect((SVCMESH_ADDRESS, 8600))
        sock.send(struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + b"\0\0\1\0\1")
        answer = sock.recv(512)
    assert answer.endswith(socket.inet_aton(CONSUL_ADDRESS))


def test_svcmesh_server_is_not_a_consul_raft_peer(agents: tuple[Consul, Svcmesh]) -> None:
    consul, _ = agents
    servers = consul.http("/v1/operator/raft/configuration")["Servers"]
    assert [one["Node"] for one in servers] == ["theirs"]


def test_sidecars_use_the_consul_ca_and_intentions(agents: tuple[Consul, Svcmesh]) -> None:
    consul, svcmesh = agents
    svcmesh.register(Name="web", Port=80, Connect={"SidecarService": {"Checks": [{"TTL": "1m"}]}})
    wait_until(lambda: len(consul.http("/v1/health/connect/web")) == 1, what="the sidecar is there")
    (found,) = consul.http("/v1/health/connect/web")
    assert found["Service"]["Proxy"]["DestinationServiceName"] == "web"
    leaf = svcmesh.http("/v1/agent/connect/ca/leaf/web")
    (root,) = consul.http("/v1/connect/ca/roots")["Roots"]
    certificate, issuer = (
        x509.load_pem_x509_certificate(one.encode()) for one in (leaf["CertPEM"], root["RootCert"])
    )
    certificate.verify_directly_issued_by(issuer)
    request = {"Target": "web", "ClientCertURI": leaf["ServiceURI"], "ClientCertSerial": "1"}

    def is_allowed(agent: Consul | Svcmesh) -> bool:
        body = json.dumps(request).encode() if isinstance(agent, Consul) else request
        path = "/v1/agent/connect/authorize"
        return bool(agent.http(path, method="POST", body=body)["Authorized"])

    assert is_allowed(consul)
    assert is_allowed(svcmesh)
    denial = {"SourceName": "*", "DestinationName": "web", "Action": "deny"}
    intention = consul.http(
        "/v1/connect/intentions", method="POST", body=json.dumps(denial).encode()
    )
    # Both agents authorize from a cache that is refreshed in the background.
    wait_until(lambda: not is_allowed(consul), what="denied by Consul")
    wait_until(lambda: not is_allowed(svcmesh), what="denied by svcmesh")
    svcmesh.http(f"/v1/connect/intentions/{intention['ID']}", method="DELETE")
    svcmesh.http("/v1/agent/service/deregister/web", method="PUT")
    wait_until(lambda: consul.http("/v1/health/connect/web") == [], what="the sidecar is gone")
