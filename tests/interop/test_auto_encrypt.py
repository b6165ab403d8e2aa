"""`auto_encrypt` on real agents: a client with only the CA file and a token gets certificates."""

import asyncio
import ssl
import urllib.error
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from svcmesh.agent.rpc.auto_encrypt import Enroll
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import OutgoingTlsPolicy, RpcError, RpcPool, RpcRefusedError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.net.tls.client_ca import generate_key
from svcmesh.store.server.duplicate_ids import ClaimNodeId
from tests.interop.processes import PATIENCE_S, Svcmesh, killed_on_exit, wait_until
from tests.interop.tls_files import CERTIFICATES, SVCMESH, run_tls
from tests.svcmesh.net.rpc.wire import raw

pytestmark = pytest.mark.interop

SERVER, CLIENT = "127.0.94.2", "127.0.94.3"
ROOT = "2b778dd9-f5f1-6f29-b4b4-9a5fa948757a"
ACL = 'acl {{ enabled = true default_policy = "deny" tokens {{ {tokens} }} }}'


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Svcmesh]:
    """A server without verify_server_hostname, which takes any certificate for a server's."""
    run_tls(SVCMESH, tmp_path, "ca", "create")
    run_tls(SVCMESH, tmp_path, "cert", "create", "-server")
    settings = (
        CERTIFICATES.format(folder=tmp_path, kind="server")
        + "verify_incoming = true verify_outgoing = true auto_encrypt { allow_tls = true } "
        + ACL.format(tokens=f'master = "{ROOT}" agent = "{ROOT}"')
    )
    agent = Svcmesh("server", SERVER, tmp_path, "-server", "-bootstrap", "-hcl", settings)
    with killed_on_exit(agent):
        wait_until(lambda: can_write(agent), what=agent.output)
        yield agent


def can_write(agent: Svcmesh) -> bool:
    try:
        return bool(agent.http("/v1/kv/key", method="PUT", body=1, token=ROOT))
    except urllib.error.HTTPError as error:
        error.close()
        return False


def node_token(server: Svcmesh, node: str) -> str:
    identity = {"NodeIdentities": [{"NodeName": node, "Datacenter": "dc1"}]}
    return str(server.http("/v1/acl/token", method="PUT", body=identity, token=ROOT)["SecretID"])


def call(folder: Path, method: str, body: Any, token: str = "", pem: bytes = b"") -> Any:
    """Call the server with the certificate and key in `pem`, or on an enrollment connection."""
    context = ssl.create_default_context(cafile=folder / "consul-agent-ca.pem")
    context.check_hostname = False
    if pem:
        (folder / "caller.pem").write_bytes(pem)
        context.load_cert_chain(folder / "caller.pem")

    async def main() -> Any:
        TOKEN.set(token)
        pool = RpcPool(policy=OutgoingTlsPolicy(tls=context, is_enrollment=not pem))
        try:
            return await pool.call((SERVER, 8300), raw(method, body), timeout_s=PATIENCE_S)
        finally:
            # Abort, because a TLS shutdown would outlive the event loop.
            pool.drop((SERVER, 8300))
            await pool.close()

    return asyncio.run(main())


def test_client_obtains_and_renews_its_certificate(server: Svcmesh, tmp_path: Path) -> None:
    settings = (
        f'ca_file = "{tmp_path}/consul-agent-ca.pem" auto_encrypt {{ tls = true }} '
        "verify_incoming = true verify_server_hostname = true "
        + ACL.format(tokens=f'agent = "{node_token(server, "client")}"')
    )
    client = Svcmesh("client", CLIENT, tmp_path, "-retry-join", SERVER, "-hcl", settings)
    with killed_on_exit(client):
        obtained = "auto_encrypt: obtained a certificate"
        wait_until(lambda: can_write(client) and obtained in client.output(), what=client.output)

        # A new CA key makes the certificate due at once. The shortest lifetime is an hour.
        key = generate_key()[0].decode()
        change = {"Provider": "consul", "Config": {"PrivateKey": key, "LeafCertTTL": "1h"}}
        server.http("/v1/connect/ca/configuration", method="PUT", body=change, token=ROOT)
        renewed = "auto_encrypt: renewed the certificate: valid_for=3600s"
        wait_until(lambda: can_write(client) and renewed in client.output(), what=client.output)

        client.http("/v1/agent/reload", method="PUT", token=ROOT)
        server.http("/v1/agent/reload", method="PUT", token=ROOT)
        assert can_write(client)


def test_issued_certificates_grant_only_client_access(server: Svcmesh, tmp_path: Path) -> None:
    token, (private_key, public_key) = node_token(server, "web"), generate_key()
    for node, secret in (("web", ""), ("other", token)):
        with pytest.raises(RpcError, match="Permission denied"):
            call(tmp_path, Enroll.METHOD, [node, public_key, b""], secret)
    with pytest.raises(RpcError, match="expected ECDSA P-256"):
        call(tmp_path, Enroll.METHOD, ["web", b"no key", b""], token)
    with pytest.raises(RpcError) as unknown:
        call(tmp_path, ClaimNodeId.METHOD, [], ROOT)
    assert unknown.value.code == "unknown-method"

    certificate, *_ = call(tmp_path, Enroll.METHOD, ["web", public_key, b""], token)
    with pytest.raises(RpcError, match="for servers only"):
        call(tmp_path, ClaimNodeId.METHOD, [], pem=certificate + private_key)

    leaf = server.http("/v1/agent/connect/ca/leaf/web", token=ROOT)
    with pytest.raises(RpcRefusedError):
        call(
            tmp_path, ClaimNodeId.METHOD, [], pem=(leaf["CertPEM"] + leaf["PrivateKeyPEM"]).encode()
        )


def test_restarted_server_without_a_leader_accepts_issued_certificates(tmp_path: Path) -> None:
    run_tls(SVCMESH, tmp_path, "ca", "create")
    run_tls(SVCMESH, tmp_path, "cert", "create", "-server")
    settings = (
        CERTIFICATES.format(folder=tmp_path, kind="server")
        + "verify_incoming = true verify_outgoing = true auto_encrypt { allow_tls = true }"
    )
    flags = ("-server", "-bootstrap-expect=2", "-retry-join", SERVER, "-hcl", settings)
    first = Svcmesh("first", SERVER, tmp_path, *flags)
    second = Svcmesh("second", CLIENT, tmp_path, *flags)
    with killed_on_exit(first, second):
        first.wait_until_up()
        wait_until(lambda: can_write(first), what=first.output)
        wait_until(lambda: len(first.http("/v1/status/peers")) == 2, what=first.output)
        key, public_key = generate_key()
        pem = call(tmp_path, Enroll.METHOD, ["client", public_key, b""])[0] + key
        wait_until((tmp_path / "first" / "client-ca.pem").exists, what="the saved CA")
        first.kill()
        second.kill()
        first.begin()
        first.wait_until_up()

        def is_accepted() -> bool:
            try:
                call(tmp_path, "no.such-method", [], pem=pem)
            except SvcmeshError as error:
                return isinstance(error, RpcError)
            return False

        wait_until(is_accepted, what=first.output)
        assert first.http("/v1/status/leader") == ""
