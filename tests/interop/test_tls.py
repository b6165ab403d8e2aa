"""TLS on real agents: creating certificates, enabling TLS live, and rejecting untrusted peers."""

import os
import shutil
import subprocess
import threading
import urllib.error
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.processes import PATIENCE_S, Svcmesh, require_program, running, wait_until
from tests.interop.tls_files import CERTIFICATES, SVCMESH, run_tls

pytestmark = pytest.mark.interop

SERVERS = ("127.0.70.2", "127.0.70.3", "127.0.70.4")
CLIENT = "127.0.70.5"
UNTRUSTED = "127.0.70.6"
CONSUL = os.environ.get("CONSUL_BINARY") or shutil.which("consul")


def create_certificates(program: list[str], folder: Path) -> None:
    run_tls(program, folder, "ca", "create")
    for kind in ("-server", "-client", "-cli"):
        run_tls(program, folder, "cert", "create", kind)


@pytest.mark.parametrize("authority", ["consul", "svcmesh"])
def test_consul_and_svcmesh_can_sign_with_each_others_ca(tmp_path: Path, authority: str) -> None:
    openssl = require_program("openssl")
    if CONSUL is None:
        pytest.skip("consul is not installed")
    programs = {"consul": [CONSUL], "svcmesh": SVCMESH}
    run_tls(programs[authority], tmp_path, "ca", "create")
    for program in programs.values():
        for kind in ("-server", "-client", "-cli"):
            run_tls(program, tmp_path, "cert", "create", kind)
    certificates = sorted(tmp_path.glob("dc1-*[0-9].pem"))
    assert len(certificates) == 6
    ca = str(tmp_path / "consul-agent-ca.pem")
    for certificate in certificates:
        for purpose in ("sslserver", "sslclient"):
            subprocess.run(
                [openssl, "verify", "-purpose", purpose, "-CAfile", ca, str(certificate)],
                check=True,
                capture_output=True,
            )


class Agents:
    """Three servers and a client agent, each with its TLS settings in a separate file."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.servers = [
            self._agent(f"s{n}", address, "server", "-server", "-bootstrap-expect", "3")
            for n, address in enumerate(SERVERS)
        ]
        self.client = self._agent("c", CLIENT, "client")
        self.all = [*self.servers, self.client]

    def _agent(self, name: str, address: str, kind: str, *flags: str) -> Svcmesh:
        self.configure(name, kind, "")
        joins = [flag for one in SERVERS for flag in ("-retry-join", one)]
        file = str(self.folder / f"{name}.hcl")
        again = ("-retry-interval", "1s", "-hcl", "ports { https = 8501 }")
        certificates = ("-config-file", file)
        return Svcmesh(name, address, self.folder, *flags, *joins, *again, *certificates)

    def configure(self, name: str, kind: str, more: str) -> None:
        text = CERTIFICATES.format(folder=self.folder, kind=kind) + more
        (self.folder / f"{name}.hcl").write_text(text)

    def put(self, key: str) -> bool:
        return bool(self.client.http(f"/v1/kv/{key}", method="PUT", body=key))

    def wait_until_store_works(self) -> None:
        def works() -> bool:
            try:
                return self.put("ready")
            except urllib.error.HTTPError:
                return False

        wait_until(works, what=lambda: f"a write\n{self.client.output()}")


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    create_certificates(SVCMESH, tmp_path)
    started = Agents(tmp_path)
    with running(*started.all):
        started.wait_until_store_works()
        yield started


def rejected_connections(agents: Agents, reason: str) -> int:
    """Return how many connections all servers have rejected for `reason`."""
    counts = []
    for server in agents.servers:
        statistics = server.http("/v1/agent/self")["Stats"]["rpc"]
        counts.append(int(statistics.get(f"refused.{reason}", "0")))
    return sum(counts)


def status(agent: Svcmesh, path: str) -> int:
    try:
        agent.http(path)
    except urllib.error.HTTPError as error:
        return error.code
    return 200


def test_cluster_enables_mutual_tls_without_losing_a_write(agents: Agents) -> None:
    is_over = threading.Event()
    failures: list[str] = []
    written = 0

    def write() -> None:
        nonlocal written
        while not is_over.is_set():
            try:
                agents.put(f"k/{written}")
                written += 1
            except urllib.error.HTTPError as error:
                text = error.read().decode()
                # A busy machine can cause an election, so that the write fails or its outcome is
                # unknown. The same key is then written again, so all keys exist in the end.
                if not any(said in text for said in ("No cluster leader", "leadership was lost")):
                    failures.append(text)
            except OSError as error:
                failures.append(str(error))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for more in (
            "verify_outgoing = true",
            "verify_outgoing = true verify_server_hostname = true",
            "verify_outgoing = true verify_server_hostname = true verify_incoming = true",
        ):
            for agent in agents.all:
                kind = "client" if agent is agents.client else "server"
                agents.configure(agent.name, kind, more)
                agent.http("/v1/agent/reload", method="PUT")
            before = written
            wait_until(lambda: written > before + 50, what="more writes")  # noqa: B023  # called within this iteration
    finally:
        is_over.set()
        writer.join()
    assert not failures
    # The outcome of the last write may be unknown, so repeat it.
    wait_until(lambda: agents.put(f"k/{written}"), what="the last write")
    written += 1
    assert len(agents.client.http("/v1/kv/k/?keys")) == written
    assert rejected_connections(agents, "not-encrypted") == 0

    # An agent without a certificate from the cluster's CA cannot read keys, and logs say why.
    others = agents.folder / "others"
    create_certificates(SVCMESH, others)
    for number, (text, reason) in enumerate(
        (
            ("", "not-encrypted"),
            (f'ca_file = "{agents.folder}/consul-agent-ca.pem" verify_outgoing = true',
             "no-certificate"),
            (CERTIFICATES.format(folder=others, kind="client")
             + f'ca_file = "{agents.folder}/consul-agent-ca.pem" verify_outgoing = true',
             "unknown-authority"),
        )
    ):  # fmt: skip
        untrusted = Svcmesh(
            *(f"x{number}", UNTRUSTED, agents.folder, "-retry-join", SERVERS[0], "-hcl", text)
        )
        with running(untrusted):
            wait_until(lambda: len(untrusted.statuses()) > 4, what="joined")  # noqa: B023  # called within this iteration

            def is_refused(stranger: Svcmesh = untrusted, reason: str = reason) -> bool:
                code = status(stranger, "/v1/kv/ready")
                assert code != 200, "an untrusted agent was accepted"
                return code == 500 and rejected_connections(agents, reason) > 0

            wait_until(is_refused, what="rejection")
            wait_until(
                lambda: any(
                    "refused a connection from 127.0.0.1: it" in server.output()
                    for server in agents.servers
                ),
                what="a server logs the rejection",
            )
            wait_until(
                lambda: "no connection to 127.0.70." in untrusted.output(),  # noqa: B023  # called within this iteration
                what="the untrusted agent logs the failure",
            )

    # Leader failover also works with TLS.
    leading: list[Svcmesh] = []

    def is_led() -> bool:
        leader = agents.client.http("/v1/status/leader")
        leading[:] = [one for one in agents.servers if leader.startswith(f"{one.address}:")]
        return bool(leading)

    wait_until(is_led, what="a leader")
    leading[0].kill()
    agents.wait_until_store_works()
    assert len(agents.client.http("/v1/kv/k/?keys")) == written


def test_the_command_line_reaches_https_with_a_certificate(agents: Agents) -> None:
    folder, server = agents.folder, agents.servers[0]
    agents.configure(server.name, "server", "verify_incoming_https = true")
    server.http("/v1/agent/reload", method="PUT")

    def members(*flags: str, **environment: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*SVCMESH, "members", f"-http-addr=https://{server.address}:8501", *flags],
            env={**os.environ, **environment},
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )

    ca = str(folder / "consul-agent-ca.pem")
    cert, key = (str(folder / f"dc1-cli-consul-0{end}.pem") for end in ("", "-key"))
    flags = (f"-ca-file={ca}", f"-client-cert={cert}", f"-client-key={key}")
    named = "-tls-server-name=server.dc1.consul"
    wait_until(lambda: len(server.statuses()) == 4, what="it knows all members")
    done = members(*flags, named)
    assert (done.returncode, done.stderr) == (0, "")
    assert "127.0.70.5:8301" in done.stdout
    done = members(
        CONSUL_CACERT=ca, CONSUL_CLIENT_CERT=cert, CONSUL_CLIENT_KEY=key,
        CONSUL_TLS_SERVER_NAME="localhost",
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    assert "x509: " in members(*flags).stderr, "no certificate for its address"
    assert "-client-cert" in members(f"-ca-file={ca}", named).stderr, "no client certificate"


def test_cross_datacenter_rpc_verifies_the_server_name(tmp_path: Path) -> None:
    run_tls(SVCMESH, tmp_path, "ca", "create")
    for dc in ("dc1", "dc2"):
        for kind in ("-server", "-client"):
            run_tls(SVCMESH, tmp_path, "cert", "create", kind, "-dc", dc)

    def agent(name: str, address: str, dc: str, *flags: str, certificate: str = "") -> Svcmesh:
        kind = "server" if "-server" in flags else "client"
        text = CERTIFICATES.format(folder=tmp_path, kind=kind).replace("dc1-", f"{dc}-")
        if certificate:
            text = CERTIFICATES.format(folder=tmp_path, kind=certificate)
        mutual = "verify_outgoing = true verify_server_hostname = true verify_incoming = true"
        options = ("-retry-interval", "1s", "-hcl", text, "-hcl", mutual)
        return Svcmesh(name, address, tmp_path, "-datacenter", dc, *options, *flags)

    alone = ("-server", "-bootstrap-expect", "1")
    s1 = agent("s1", "127.0.75.2", "dc1", *alone)
    c1 = agent("c1", "127.0.75.3", "dc1", "-retry-join", s1.address)
    wan = ("-retry-join-wan", s1.address, "-retry-interval-wan", "1s")
    s2 = agent("s2", "127.0.76.2", "dc2", *alone, *wan)
    c2 = agent("c2", "127.0.76.3", "dc2", "-retry-join", s2.address)
    # This server is in dc3 but presents a certificate for dc1.
    s3 = agent("s3", "127.0.77.2", "dc3", *alone, *wan, certificate="server")
    with running(s1, c1, s2, c2, s3):
        c2.register(Name="web", Port=80)

        def until_answered(target: Svcmesh, path: str, *, is_write: bool = False) -> Any:  # JSON
            answers: list[object] = []

            def is_answered() -> bool:
                method, body = ("PUT", "v") if is_write else ("GET", None)
                answers[:] = [target.http(path, method=method, body=body)]
                return bool(answers[0])

            wait_until(is_answered, what=path)
            return answers[0]

        [row] = until_answered(c1, "/v1/health/service/web?dc=dc2")
        assert row["Node"]["Node"] == "c2"
        until_answered(c1, "/v1/kv/a?dc=dc2", is_write=True)
        assert len(until_answered(c2, "/v1/kv/a")) == 1
        text = "its certificate is for server.dc1.consul, localhost, not for server.dc3.svcmesh or "
        wait_until(lambda: text in s1.output(), what="the wrong certificate is logged")
        assert status(c1, "/v1/catalog/nodes?dc=dc3") == 500
