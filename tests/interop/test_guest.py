"""A svcmesh agent in coexistence mode in a real Consul cluster."""

import json
import os
import shutil
import socket
import struct
from collections.abc import Iterator

import pytest
from cryptography import x509

from tests.interop.processes import Svcmesh, ended_afterwards, wait_until
from tests.interop.test_consul_pool import Consul

pytestmark = pytest.mark.interop

CONSUL = os.environ.get("CONSUL_BINARY") or shutil.which("consul")
THEIRS, OURS = "127.0.59.1", "127.0.59.3"


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Consul, Svcmesh]]:
    if CONSUL is None:
        pytest.skip("no Consul binary: put one into PATH, or its path into CONSUL_BINARY")
    folder = tmp_path_factory.mktemp("guest")
    theirs = Consul(folder)
    ours = Svcmesh(
        "ours",
        OURS,
        folder,
        f"-retry-join={THEIRS}",
        "-retry-interval=1s",
        "-server",
        "-bootstrap-expect=1",
        f'-hcl=consul {{ servers = ["{THEIRS}:8500"] }}',
    )
    with ended_afterwards(theirs, ours):
        ours.wait_until_up()
        wait_until(
            lambda: ours.statuses() == {"ours": "alive", "theirs": "alive"},
            what=lambda: f"svcmesh has joined\n{ours.output()}\n{theirs.output()}",
        )
        yield theirs, ours


def test_its_services_are_in_consuls_catalog(agents: tuple[Consul, Svcmesh]) -> None:
    theirs, ours = agents
    check = {"CheckID": "c", "TTL": "60s", "Status": "passing"}
    ours.register(Name="web", Port=80, Tags=["v1"], Address="10.9.9.9", Check=check)
    wait_until(lambda: len(theirs.http("/v1/health/service/web?passing")) == 1, what="web is there")
    (found,) = theirs.http("/v1/health/service/web?passing")
    assert found["Node"]["Node"] == "ours"
    assert found["Service"]["TaggedAddresses"]["lan_ipv4"] == {"Address": "10.9.9.9", "Port": 80}
    assert {check["CheckID"]: check["Type"] for check in found["Checks"]} == {
        "serfHealth": "",
        "c": "ttl",
    }
    ours.http("/v1/agent/service/deregister/web", method="PUT")
    wait_until(lambda: theirs.http("/v1/health/service/web") == [], what="web is gone")


def test_keys_and_sessions_are_consuls(agents: tuple[Consul, Svcmesh]) -> None:
    theirs, ours = agents
    assert ours.http("/v1/kv/a", method="PUT", body=1) is True
    assert theirs.http("/v1/kv/a")[0]["Value"] == "MQ=="
    session = ours.http("/v1/session/create", method="PUT")["ID"]
    assert theirs.http(f"/v1/session/info/{session}")[0]["Node"] == "ours"


def test_names_are_consuls(agents: tuple[Consul, Svcmesh]) -> None:
    labels = b"".join(bytes([len(one)]) + one for one in (b"consul", b"service", b"consul"))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(30)
        sock.connect((OURS, 8600))
        sock.send(struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + b"\0\0\1\0\1")
        answer = sock.recv(512)
    assert answer.endswith(socket.inet_aton(THEIRS))


def test_a_server_of_ours_is_no_voter_of_consuls(agents: tuple[Consul, Svcmesh]) -> None:
    theirs, _ = agents
    servers = theirs.http("/v1/operator/raft/configuration")["Servers"]
    assert [one["Node"] for one in servers] == ["theirs"]


def test_its_sidecars_are_in_consuls_mesh(agents: tuple[Consul, Svcmesh]) -> None:
    theirs, ours = agents
    ours.register(Name="web", Port=80, Connect={"SidecarService": {"Checks": [{"TTL": "1m"}]}})
    wait_until(lambda: len(theirs.http("/v1/health/connect/web")) == 1, what="the sidecar is there")
    (found,) = theirs.http("/v1/health/connect/web")
    assert found["Service"]["Proxy"]["DestinationServiceName"] == "web"
    leaf = ours.http("/v1/agent/connect/ca/leaf/web")
    (root,) = theirs.http("/v1/connect/ca/roots")["Roots"]
    certificate, issuer = (
        x509.load_pem_x509_certificate(one.encode()) for one in (leaf["CertPEM"], root["RootCert"])
    )
    certificate.verify_directly_issued_by(issuer)
    asked = {"Target": "web", "ClientCertURI": leaf["ServiceURI"], "ClientCertSerial": "1"}

    def is_allowed(agent: Consul | Svcmesh) -> bool:
        body = json.dumps(asked).encode() if isinstance(agent, Consul) else asked
        path = "/v1/agent/connect/authorize"
        return bool(agent.http(path, method="POST", body=body)["Authorized"])

    assert is_allowed(theirs)
    assert is_allowed(ours)
    denial = {"SourceName": "*", "DestinationName": "web", "Action": "deny"}
    made = theirs.http("/v1/connect/intentions", method="POST", body=json.dumps(denial).encode())
    assert not is_allowed(theirs)
    wait_until(lambda: not is_allowed(ours), what="denied by svcmesh")
    ours.http(f"/v1/connect/intentions/{made['ID']}", method="DELETE")
    ours.http("/v1/agent/service/deregister/web", method="PUT")
    wait_until(lambda: theirs.http("/v1/health/connect/web") == [], what="the sidecar is gone")
