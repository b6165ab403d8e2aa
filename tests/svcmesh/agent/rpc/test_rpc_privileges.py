"""Authentication of servers on the RPC port, for each security setting."""

import time
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from msgspec import structs

from svcmesh.agent.rpc.rpc import AgentRpc
from svcmesh.mesh.certificates import certify_authority, make_authority, public_key, with_root
from svcmesh.mesh.records import SETTINGS
from svcmesh.net.rpc import IncomingTlsPolicy, RpcError, RpcPool, RpcRefusedError
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from svcmesh.net.tls.client_ca import ClientCa, generate_key
from svcmesh.net.tls.cluster_ca import ClusterCa, create_cluster_ca
from tests.svcmesh.agent.rpc.listeners import (
    ACLS,
    KEY,
    SERVER,
    agent_rpc,
    counts_as_server,
    listening,
)
from tests.svcmesh.net.rpc.wire import raw
from tests.svcmesh.net.tls.certificates import make_certificate

TRANSITION = "encrypt_verify_incoming = false "


@pytest.mark.parametrize("settings", [ACLS, ACLS + TRANSITION, ""])
@pytest.mark.parametrize("keys", [(), (KEY,)])
async def test_client_agent_never_counts_as_a_server(settings: str, keys: tuple[bytes]) -> None:
    assert not await counts_as_server(agent_rpc(SERVER + settings, *keys), agent_rpc("", *keys))
    assert await counts_as_server(agent_rpc(SERVER + settings, *keys), agent_rpc(SERVER, *keys))


@pytest.mark.parametrize(("settings", "is_accepted"), [(ACLS, False), (ACLS + TRANSITION, True)])
async def test_server_without_the_key_is_accepted_only_during_the_transition(
    settings: str, is_accepted: bool
) -> None:
    server = agent_rpc(SERVER + settings, KEY)
    assert await counts_as_server(server, agent_rpc(SERVER)) is is_accepted


async def test_token_is_not_sent_to_another_datacenter_in_plaintext() -> None:
    caller = agent_rpc(SERVER)
    async with listening(agent_rpc(SERVER), caller.pool) as address:
        TOKEN.set("secret")
        for datacenter, is_sent in ("dc1", True), ("dc2", False):
            seen = await caller.pool.call(
                address, raw("token"), timeout_s=30, datacenter=datacenter
            )
            assert (seen == "secret") is is_sent


# -- auto_encrypt ---------------------------------------------------------------------------------


def issuing_server_and_client(folder: Path, settings: str = "") -> tuple[AgentRpc, AgentRpc]:
    """Return a server that accepts any claim to be a server, and a client agent that trusts it."""
    make_certificate(folder, "ca")
    make_certificate(folder, "server", issuer="ca", names=("server.dc1.consul",))
    trust = f'ca_file = "{folder}/ca.pem" verify_outgoing = true '
    files = f'cert_file = "{folder}/server.pem" key_file = "{folder}/server.key" '
    issuing = "verify_incoming = true auto_encrypt { allow_tls = true }"
    return agent_rpc(SERVER + trust + settings + files + issuing), agent_rpc(trust)


def issue(ca: ClientCa) -> tuple[bytes, bytes]:
    key, public = generate_key()
    return ca.issue(public, node="n1", datacenter="dc1", life_s=600, now_utc=time.time()), key


async def test_enrollment_connection_is_anonymous_and_limited_to_enrollment(tmp_path: Path) -> None:
    server, client = issuing_server_and_client(tmp_path)
    pool = RpcPool(policy=structs.replace(client.enrollment_policy(), prove=str))
    async with listening(server, pool) as address:
        assert await pool.call(address, raw("enroll"), timeout_s=30) == ANONYMOUS
        with pytest.raises(RpcError) as caught:
            await pool.call(address, raw("token"), timeout_s=30)
        assert caught.value.code == "unknown-method"


async def test_issued_certificate_never_counts_as_a_server(tmp_path: Path) -> None:
    server, client = issuing_server_and_client(tmp_path)
    ca, file = ClientCa("secret"), tmp_path / "issued.pem"
    file.write_bytes(b"".join(issue(ca)))
    policy = structs.replace(client.enrollment_policy(), is_enrollment=False, prove=str)
    policy.tls.load_cert_chain(file)
    pool = RpcPool(policy=policy)
    async with listening(server, pool) as address:
        server.trust_client_ca(ca.pem)
        assert await pool.call(address, raw("token"), timeout_s=30) == ANONYMOUS


@pytest.mark.parametrize("settings", ["verify_server_hostname = true ", ""])
@pytest.mark.parametrize("issuer", ["ca", "other"])
async def test_only_the_configured_ca_can_certify_a_server(
    tmp_path: Path, settings: str, issuer: str
) -> None:
    server, client = issuing_server_and_client(tmp_path, settings)
    make_certificate(tmp_path, "other")
    make_certificate(tmp_path, "peer", issuer=issuer, names=("server.dc1.consul",))
    policy = structs.replace(client.enrollment_policy(), is_enrollment=False, prove=str)
    # Certificates that a peer merely sends along must not count.
    chain = (tmp_path / "peer.pem").read_bytes() + (tmp_path / "ca.pem").read_bytes()
    (tmp_path / "chain.pem").write_bytes(chain)
    policy.tls.load_cert_chain(tmp_path / "chain.pem", tmp_path / "peer.key")
    pool = RpcPool(policy=policy)
    async with listening(server, pool) as address:
        server.trust_client_ca((tmp_path / "other.pem").read_bytes())
        seen = await pool.call(address, raw("token"), timeout_s=30)
        assert seen == (None if issuer == "ca" else ANONYMOUS)


def test_issued_certificate_is_valid_only_for_clients() -> None:
    certificate = x509.load_pem_x509_certificate(issue(ClientCa("secret"))[0])
    usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert [*usages] == [ExtendedKeyUsageOID.CLIENT_AUTH]


@pytest.mark.parametrize("kind", ["intermediate", "cross-signed"])
async def test_mesh_ca_cannot_certify_a_server_even_below_the_configured_ca(
    tmp_path: Path, kind: str
) -> None:
    """One CA is both the TLS CA and the mesh's root. `operator:write` gets a CA below it."""
    shared, own, now = create_cluster_ca(), create_cluster_ca(), time.time()
    mesh = make_authority(dict(SETTINGS), now_utc=now)
    mesh = with_root(
        mesh, shared.key.decode(), shared.certificate.decode(), leaf_life_s=1, now_utc=now
    )
    if kind == "intermediate":
        issuer = certify_authority(mesh, public_key(own.key.decode()), datacenter="x", now_utc=now)
    else:
        mesh = with_root(
            mesh, own.key.decode(), own.certificate.decode(), leaf_life_s=1, now_utc=now
        )
        issuer = mesh.roots[0].bridge
    (tmp_path / "ca.pem").write_bytes(shared.certificate)

    def server(name: str, key: bytes, certificate: bytes) -> AgentRpc:
        file = tmp_path / name
        leaf = ClusterCa(key, [certificate]).issue(["server.dc1.consul"], now_utc=datetime.now(UTC))
        file.write_bytes(leaf + certificate)
        files = f'ca_file = "{tmp_path}/ca.pem" cert_file = "{file}" key_file = "{file}" '
        return agent_rpc(SERVER + files + "verify_incoming = true verify_server_hostname = true")

    real, forged = ("real", shared.key, shared.certificate), ("forged", own.key, issuer.encode())
    assert await counts_as_server(server(*real), server(*real))
    assert not await counts_as_server(server(*real), server(*forged))
    with pytest.raises(RpcRefusedError, match="from the mesh CA"):
        await counts_as_server(server(*forged), server(*real))


def test_resumed_session_has_no_verified_chain_and_rules_out_a_server() -> None:
    resumed: Any = SimpleNamespace(getpeercert=lambda: {"subject": ()}, get_verified_chain=list)
    without_certificate: Any = SimpleNamespace(getpeercert=lambda: None)
    assert IncomingTlsPolicy().rules_out_server(resumed)
    assert not IncomingTlsPolicy().rules_out_server(without_certificate)
