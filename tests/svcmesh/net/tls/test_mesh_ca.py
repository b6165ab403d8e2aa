"""A CA with a SPIFFE URI certifies servers only if `tls_non_mesh_cas` lists it."""

import time
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from svcmesh.errors import ConfigError
from svcmesh.mesh.certificates import certify_authority, make_authority, make_key, public_key
from svcmesh.net.rpc import RpcRefusedError
from svcmesh.net.tls.cluster_ca import ClusterCa
from tests.svcmesh.agent.rpc.listeners import SERVER, agent_rpc, counts_as_server


@pytest.fixture
def consul_ca(monkeypatch):
    """A CA with a SPIFFE URI, whose certificates do not have the names that the mesh uses."""
    monkeypatch.setattr("svcmesh.mesh.certificates.NAME_PREFIX", "Consul Agent CA")
    return make_authority({}, now_utc=time.time())


def fingerprint(ca):
    root = x509.load_pem_x509_certificate(ca.roots[0].certificate.encode())
    return root.fingerprint(hashes.SHA256())


@pytest.fixture
def server(tmp_path):
    def create(ca, *, is_listed, intermediate=None):
        root, file = ca.roots[0].certificate, tmp_path / "server.pem"
        key, issuer = (pem.encode() for pem in intermediate or (ca.key, root))
        leaf = ClusterCa(key, [issuer]).issue(["server.dc1.consul"], now_utc=datetime.now(UTC))
        file.write_bytes(leaf + issuer if intermediate else leaf)
        (tmp_path / "ca.pem").write_text(root, newline="\r\n")
        listed = fingerprint(ca).hex(":").upper() if is_listed else "0" * 64
        return agent_rpc(
            f'{SERVER} ca_file = "{tmp_path}/ca.pem" cert_file = "{file}" key_file = "{file}" '
            f'verify_incoming = true verify_server_hostname = true tls_non_mesh_cas = ["{listed}"]'
        )

    return create


async def test_listed_ca_certifies_servers(consul_ca, server, caplog):
    assert await counts_as_server(*(server(consul_ca, is_listed=True) for _ in range(2)))
    assert "spiffe" not in caplog.text


async def test_unlisted_ca_is_rejected_and_logged_with_the_repair(consul_ca, server, caplog):
    unlisted = server(consul_ca, is_listed=False)
    assert f"ca.pem: a certificate has the URI spiffe://{consul_ca.trust_domain}" in caplog.text
    assert f'tls_non_mesh_cas = ["{fingerprint(consul_ca).hex()}"]' in caplog.text
    assert not await counts_as_server(unlisted, server(consul_ca, is_listed=True))
    with pytest.raises(RpcRefusedError, match="from the mesh CA"):
        await counts_as_server(server(consul_ca, is_listed=True), unlisted)


async def test_mesh_intermediate_below_a_listed_ca_is_rejected(consul_ca, server, caplog):
    key = make_key()
    issuer = certify_authority(consul_ca, public_key(key), datacenter="x", now_utc=time.time())
    caller = server(consul_ca, is_listed=True, intermediate=(key, issuer))
    assert "server.pem: a certificate has the URI" in caplog.text
    assert not await counts_as_server(server(consul_ca, is_listed=True), caller)


async def test_root_that_the_mesh_generated_cannot_be_listed(server, caplog):
    mesh = make_authority({}, now_utc=time.time())
    with pytest.raises(RpcRefusedError, match="from the mesh CA"):
        await counts_as_server(server(mesh, is_listed=True), server(mesh, is_listed=True))
    assert caplog.messages[0].endswith("with a different CA")


def test_invalid_fingerprint_is_rejected():
    with pytest.raises(ConfigError, match="tls_non_mesh_cas: expected a SHA-256 fingerprint"):
        agent_rpc('tls_non_mesh_cas = ["ca.pem"]')
