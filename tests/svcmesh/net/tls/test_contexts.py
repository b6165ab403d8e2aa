"""TLS settings: verification of RPC clients and servers, and certificate reloads."""

import asyncio
import logging
import shutil
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.net.rpc import RpcError, RpcPool, RpcRefusedError
from svcmesh.net.tls.contexts import TlsMaterial
from tests.support.builders import new_http_api
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.net.rpc.wire import raw
from tests.svcmesh.net.tls.agents import (
    MUTUAL,
    SERVER,
    Address,
    called,
    configured,
    material,
)
from tests.svcmesh.net.tls.certificates import make_certificate


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("certificates")
    make_certificate(directory, "ca")
    make_certificate(directory, "other-ca")
    make_certificate(directory, "server", issuer="ca", names=(SERVER, "localhost"))
    make_certificate(directory, "client", issuer="ca", names=("client.dc1.consul",))
    make_certificate(directory, "dc2", issuer="ca", names=("server.dc2.consul",))
    make_certificate(directory, "expired", issuer="ca", days=(-2, -1), names=(SERVER,))
    make_certificate(directory, "early", issuer="ca", days=(1, 2), names=(SERVER,))
    make_certificate(directory, "stranger", issuer="other-ca", names=(SERVER,))
    return directory


@pytest.fixture
def folder(certificates: Path, tmp_path: Path) -> Path:
    """A copy of the certificates, which the test may change."""
    return shutil.copytree(certificates, tmp_path, dirs_exist_ok=True)


async def call(pool: RpcPool, to: Address, method: str = "echo", datacenter: str = "") -> object:
    return await pool.call(to, raw(method, "hello"), timeout_s=5, datacenter=datacenter)


async def test_agents_with_the_same_ca_connect_over_tls(folder: Path) -> None:
    for name in ("client", "server"):
        tls = material(folder, name)
        async with called(material(folder, "server"), tls) as (server, pool, to):
            assert await call(pool, to) == "hello"
            assert server.counters == {"accepted": 1}


@pytest.mark.parametrize(
    ("name", "reason", "text"),
    [
        ("", "no-certificate", "it has no certificate"),
        ("stranger", "unknown-authority", "its certificate is signed by an unknown CA"),
        ("expired", "expired", "its certificate has expired"),
        ("early", "not-yet-valid", "its certificate is not valid yet"),
    ],
)
@pytest.mark.parametrize("version", ["tls12", "tls13"])
def test_client_without_a_valid_certificate_is_rejected_and_logged(
    folder: Path, name: str, reason: str, text: str, version: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        caller = material(folder, name, f'verify_outgoing = true tls_min_version = "{version}"')
        if version == "tls12":
            context = caller.outgoing_policy().tls
            assert context is not None
            context.maximum_version = ssl.TLSVersion.TLSv1_2
        async with called(material(folder, "server"), caller) as (server, pool, to):
            # The outcome is known (not sent), so a writer may retry on a different server.
            with pytest.raises(RpcRefusedError) as refused:
                await call(pool, to)
            assert ("this agent's certificate has expired" in str(refused.value)) is (
                name == "expired"
            )
            assert server.counters[f"refused.{reason}"] == 1

    asyncio.run(main())
    assert f"refused a connection from 127.0.0.1: {text}" in caplog.text


def test_verify_incoming_rejects_plaintext_clients(
    folder: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with called(material(folder, "server"), material(folder, "", "")) as (s, pool, to):
            with pytest.raises(RpcRefusedError, match=r"does not speak TLS \(verify_incoming\)"):
                await call(pool, to)
            assert s.counters["refused.not-encrypted"] == 1

    asyncio.run(main())
    assert "refused a connection from 127.0.0.1: it does not speak TLS" in caplog.text


def test_tls_client_is_rejected_by_a_server_without_a_certificate(
    folder: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with called(material(folder, "", ""), material(folder, "client")) as (s, pool, to):
            with pytest.raises(RpcRefusedError):
                await call(pool, to)
            assert s.counters["refused.tls-unknown"] == 1
            assert "accepted" in s.counters

    asyncio.run(main())
    assert "it uses TLS, but the server has no cert_file and key_file" in caplog.text


@pytest.mark.parametrize(
    ("name", "datacenter", "text"),
    [
        ("client", "", "for client.dc1.consul, not for server.dc1.svcmesh or server.dc1.consul"),
        ("dc2", "", "its certificate is for server.dc2.consul"),
        ("server", "dc2", "not for server.dc2.svcmesh or server.dc2.consul"),
        ("stranger", "", "its certificate is signed by an unknown CA"),
        ("expired", "", "its certificate has expired"),
    ],
)
def test_server_with_a_wrong_certificate_is_rejected_and_logged(
    folder: Path, name: str, datacenter: str, text: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        server_tls = material(folder, name, "")
        async with called(server_tls, material(folder, "client")) as (_, pool, to):
            with pytest.raises(RpcRefusedError) as refused:
                await call(pool, to, datacenter=datacenter)
            assert text in str(refused.value)

    asyncio.run(main())
    assert text in caplog.text


async def test_connection_to_a_remote_datacenter_is_not_reused_for_the_local_one(
    folder: Path,
) -> None:
    server_tls = material(folder, "dc2", "")
    async with called(server_tls, material(folder, "client")) as (_, pool, to):
        assert await call(pool, to, datacenter="dc2") == "hello"
        with pytest.raises(RpcRefusedError, match=r"certificate is for server\.dc2"):
            await call(pool, to)
        assert await call(pool, to, datacenter="DC2") == "hello"
        assert pool.counters["dialled"] == 2


async def test_any_name_is_accepted_without_verify_server_hostname(
    folder: Path,
) -> None:
    caller = material(folder, "client", "verify_outgoing = true")
    async with called(material(folder, "client", ""), caller) as (_, pool, to):
        assert await call(pool, to) == "hello"


async def test_server_only_methods_require_a_server_certificate(folder: Path) -> None:
    async with called(material(folder, "server"), material(folder, "server")) as (_, pool, to):
        assert await call(pool, to, "raft") == "hello"
    async with called(material(folder, "server"), material(folder, "client")) as (s, pool, to):
        with pytest.raises(RpcError, match="for servers only"):
            await call(pool, to, "raft")
        assert s.counters["dropped.not-a-server"] == 1


async def test_enabling_tls_in_stages_loses_no_calls(folder: Path) -> None:
    """Add certificates, then verify_outgoing, then verify_incoming, while calls keep running."""
    tls = material(folder, "", "")
    async with called(tls, tls) as (server, pool, to):
        answered: asyncio.Queue[object] = asyncio.Queue(1)

        async def call_on_and_on() -> None:
            while True:
                await answered.put(await call(pool, to))

        callers = [asyncio.create_task(call_on_and_on()) for _ in range(8)]
        for hcl in ("", "verify_outgoing = true", MUTUAL):
            for _ in range(100):
                assert await answered.get() == "hello"
            reload(tls, configured(folder, "server", hcl))
            server.reconfigure(tls.incoming_policy())
            pool.reconfigure(tls.outgoing_policy())
        for _ in range(100):
            assert await answered.get() == "hello"
        assert not any(caller.done() for caller in callers), "a call failed"
        for caller in callers:
            caller.cancel()
        await asyncio.wait(callers)
        assert not [key for key in server.counters if key.startswith("refused")]
        # Plaintext, plaintext to a server with a certificate, then TLS twice.
        assert pool.counters["dialled"] == 4


def reload(tls: TlsMaterial, config: AgentConfig) -> bool:
    return tls.apply(tls_settings(config), tls.prepare(tls_settings(config)))


def test_reload_changes_the_policies_only_if_something_changed(folder: Path) -> None:
    tls = material(folder, "server")
    before = tls.incoming_policy(), tls.outgoing_policy()
    assert not reload(tls, configured(folder, "server"))
    assert (tls.incoming_policy(), tls.outgoing_policy()) == before
    make_certificate(folder, "server", issuer="ca", names=(SERVER,))
    assert reload(tls, configured(folder, "server"))
    assert (tls.incoming_policy(), tls.outgoing_policy()) != before


def test_reload_with_an_invalid_file_is_rejected_and_changes_nothing(folder: Path) -> None:
    tls = material(folder, "server")
    before = tls.incoming_policy()
    (folder / "server.key").write_text("broken")
    with pytest.raises(ConfigError, match="cert_file"):
        tls.prepare(tls_settings(configured(folder, "server")))
    assert tls.incoming_policy() == before


@pytest.mark.parametrize(
    ("hcl", "problem"),
    [
        ('cert_file = "/nonexistent" key_file = "/nonexistent"', "cert_file: /nonexistent: No suc"),
        ('ca_file = "/nonexistent"', "ca_file: /nonexistent: No such file"),
        ('ca_file = "" ca_path = "/nonexistent"', "ca_path: /nonexistent: No such file"),
        ('ca_file = "FOLDER/ca.key"', "ca_file: FOLDER/ca.key: no PEM certificates found"),
        (
            'key_file = "FOLDER/ca.key"',
            "cert_file FOLDER/server.pem, key_file FOLDER/ca.key: not a matching PEM certificate",
        ),
    ],
)
def test_file_error_names_the_setting(folder: Path, hcl: str, problem: str) -> None:
    hcl, problem = (text.replace("FOLDER", str(folder)) for text in (hcl, problem))
    with pytest.raises(ConfigError) as caught:
        material(folder, "server", hcl)
    assert problem in str(caught.value)


@pytest.mark.parametrize(
    ("hcl", "problem"),
    [
        ('ca_file = "" verify_outgoing = true', "verify_outgoing set, and no CA certificate"),
        ('ca_file = "" verify_server_hostname = true', "verify_server_hostname set, and no CA"),
        ('ca_file = "" verify_incoming_rpc = true', "verify_incoming_rpc set, and no CA"),
        ("verify_incoming = true", "verify_incoming set, and no Cert/Key pair provided"),
        ('cert_file = "x"', "cert_file and key_file must be set together"),
        ('tls_cipher_suites = "TLS_RSA_WITH_RC4_128_SHA"', "tls_cipher_suites: unsupported"),
    ],
)
def test_conflicting_settings_are_rejected(folder: Path, hcl: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        configured(folder, "", hcl)


async def test_all_files_of_ca_path_are_trusted(folder: Path) -> None:
    authorities = folder / "authorities"
    authorities.mkdir()
    for name in ("ca", "other-ca"):
        (authorities / f"{name}.crt").write_bytes((folder / f"{name}.pem").read_bytes())
    server_tls = material(folder, "server", f'{MUTUAL} ca_file = "" ca_path = "{authorities}"')
    async with called(server_tls, material(folder, "stranger")) as (_, pool, to):
        assert await call(pool, to) == "hello"


def test_ca_bundle_may_contain_non_ascii_comments(folder: Path) -> None:
    authority = folder / "ca.pem"
    authority.write_text(f"\ufeff# Zertifizierungsstelle Zürich\n{authority.read_text()}")
    assert material(folder, "server").outgoing_policy().tls is not None


def test_cipher_suites_follow_the_setting(folder: Path) -> None:
    suite = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"
    context = material(folder, "server", f'tls_cipher_suites = "{suite}"').incoming_policy().tls
    assert context is not None
    old = [cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3"]
    assert old == ["ECDHE-ECDSA-CHACHA20-POLY1305"]


def test_expiring_and_expired_certificates_are_logged(
    folder: Path, caplog: pytest.LogCaptureFixture
) -> None:
    make_certificate(folder, "due", issuer="ca", days=(-9, 1), names=(SERVER,))
    material(folder, "due")
    material(folder, "expired", "")
    assert [record.levelno for record in caplog.records] == [logging.WARNING, logging.ERROR]


# -- HTTPS, with the same files -------------------------------------------------------------------


def serve_https(tls: TlsMaterial, scenario: Callable[[int], Awaitable[None]]) -> None:
    async def main() -> None:
        server = new_http_api(FakeAgent(), tls=tls.https)
        [(_, port)] = await server.start([TcpAddress("127.0.0.1", 0, is_tls=True)])
        try:
            async with asyncio.timeout(60):
                await scenario(port)
        finally:
            await server.close()

    asyncio.run(main())


async def serial_number(port: int, certificate: Path | None = None) -> int | None:
    """Return the serial number of the HTTPS certificate, or None if the request is rejected."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if certificate is not None:
        context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
        found = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.write(
            b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        )
        answer = await reader.read()
        writer.close()
    except OSError:
        return None
    if not answer:
        return None
    assert answer.startswith(b"HTTP/1.1 200")
    return x509.load_der_x509_certificate(found).serial_number


def test_https_reloads_its_certificate_and_ca(folder: Path) -> None:
    hcl = "ports { https = 8501 } verify_incoming_https = true"
    tls = material(folder, "server", hcl)

    async def scenario(port: int) -> None:
        first = await serial_number(port, folder / "client.pem")
        assert first is not None
        make_certificate(folder, "server", issuer="ca", names=(SERVER,))
        reload(tls, configured(folder, "server", hcl))
        assert await serial_number(port, folder / "client.pem") not in (None, first)
        assert await serial_number(port, folder / "stranger.pem") is None
        reload(tls, configured(folder, "server", f'{hcl} ca_file = "{folder}/other-ca.pem"'))
        assert await serial_number(port, folder / "stranger.pem") is not None
        assert await serial_number(port, folder / "client.pem") is None

    serve_https(tls, scenario)


def test_https_requires_client_certificates_after_a_reload_enables_verify_incoming(
    folder: Path,
) -> None:
    tls = material(folder, "server", "ports { https = 8501 }")

    async def scenario(port: int) -> None:
        assert await serial_number(port) is not None
        reload(tls, configured(folder, "server", "ports { https = 8501 } verify_incoming = true"))
        assert await serial_number(port) is None

    serve_https(tls, scenario)


def test_certificates_lists_the_agent_certificate_and_its_ca(folder: Path) -> None:
    certificates = material(folder, "server").certificates
    assert [
        (Path(certificate.path).name, certificate.is_authority) for certificate in certificates
    ] == [
        ("server.pem", False),
        ("ca.pem", True),
    ]


async def test_pool_reports_peer_certificate_expiry(folder: Path) -> None:
    server = material(folder, "server")
    async with called(server, material(folder, "client")) as (_, pool, to):
        await call(pool, to)
        (own, _) = server.certificates
        assert pool.peer_certificate_expiries() == {to: int(own.expires_utc.timestamp())}


def handshake(
    listener: ssl.SSLContext | None, context: ssl.SSLContext, session: ssl.SSLSession | None = None
) -> ssl.SSLSession | None:
    """Connect in memory and close cleanly. Return the session, or None if it was rejected."""
    assert listener is not None
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, session=session)
    server = listener.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server) * 4:
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLError:
            return None
    server.write(b"!")
    assert client.read() == b"!"
    session = client.session
    for side in (server, client, server):
        with suppress(ssl.SSLWantReadError):
            side.unwrap()
    return session


def client_context(certificate: Path | None, version: ssl.TLSVersion) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = version
    if certificate is not None:
        context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    return context


LISTENERS = "ports { https = 8501 grpc_tls = 8503 }"


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("kind", ["https", "grpc"])
@pytest.mark.parametrize("has_certificate", [True, False])
def test_client_that_a_reload_shuts_out_cannot_resume_its_session(
    folder: Path, kind: str, version: ssl.TLSVersion, has_certificate: bool
) -> None:
    verified = f"{LISTENERS} verify_incoming = true"
    tls = material(folder, "server", verified if has_certificate else LISTENERS)
    listener = getattr(tls, kind)
    context = client_context(folder / "client.pem" if has_certificate else None, version)
    session = handshake(listener, context)
    assert session is not None
    make_certificate(folder, "server", issuer="ca", names=(SERVER,))
    reload(tls, configured(folder, "server", verified if has_certificate else LISTENERS))
    session = handshake(listener, context, session)
    assert session is not None, "a new server certificate rejects no client"
    reload(tls, configured(folder, "server", f'{verified} ca_file = "{folder}/other-ca.pem"'))
    assert handshake(listener, context, session) is None


@pytest.mark.parametrize("kind", ["https", "grpc"])
def test_listener_trusts_a_certificate_in_ca_file_that_is_not_self_signed(
    folder: Path, kind: str
) -> None:
    hcl = f'{LISTENERS} verify_incoming = true ca_file = "{folder}/client.pem"'
    listener = getattr(material(folder, "server", hcl), kind)
    trusted, sibling = (
        client_context(folder / name, ssl.TLSVersion.TLSv1_3) for name in ("client.pem", "dc2.pem")
    )
    assert handshake(listener, trusted) is not None
    assert handshake(listener, sibling) is None


def test_encrypted_key_is_rejected_without_a_password_prompt(folder: Path) -> None:
    file = folder / "server.key"
    key = serialization.load_pem_private_key(file.read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"password")
    file.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    )
    with pytest.raises(ConfigError, match="the key is encrypted"):
        material(folder, "server")


def reencode_name(path: Path, name: bytes, tag: bytes, character: bytes) -> None:
    """Give a name in a certificate another string type and last character, as old CAs wrote it."""
    der, length = ssl.PEM_cert_to_DER_cert(path.read_text()), bytes([len(name)])
    changed = der.replace(b"\x0c" + length + name, tag + length + name[:-1] + character)
    assert changed != der
    path.write_text(ssl.DER_cert_to_PEM_cert(changed))


@pytest.mark.parametrize(
    "encoding", [(b"\x13", b"&"), (b"\x14", b"\xe4")], ids=["printable-ampersand", "teletex-latin1"]
)
class TestNamesThatOnlyOpenSslAndGoAccept:
    def test_other_ca_in_the_bundle_is_ignored(
        self, folder: Path, encoding: tuple[bytes, bytes]
    ) -> None:
        expected = material(folder, "server").certificates
        reencode_name(other := folder / "other-ca.pem", b"other-ca", *encoding)
        (folder / "ca.pem").write_bytes(other.read_bytes() + (folder / "ca.pem").read_bytes())
        assert material(folder, "server").certificates == expected

    def test_own_certificate_is_used_with_a_warning(
        self, folder: Path, encoding: tuple[bytes, bytes], caplog: pytest.LogCaptureFixture
    ) -> None:
        material(folder, "server")
        assert "not monitored" not in caplog.text
        reencode_name(folder / "server.pem", b"server", *encoding)
        assert material(folder, "server").incoming_policy().tls is not None
        assert caplog.text.count("server.pem: nonstandard encoding, so expiry is not") == 1


def test_expired_extra_certificate_is_named_by_position_and_subject(folder, caplog):
    make_certificate(folder, "old-root", days=(-2, -1))
    with (folder / "server.pem").open("ab") as file:
        file.write((folder / "old-root.pem").read_bytes())

    chain = material(folder, "server").certificates[0]

    label = 'chain certificate number 2 "CN=old-root"'
    assert f"cert_file: this agent's {label} expired" in caplog.text
    assert f"server.pem ({label})" in str(chain)


@pytest.mark.parametrize(("hcl", "reason"), [(MUTUAL, "not-tls"), ("", "connection-limit")])
async def test_refusal_at_the_connection_limit_names_the_setting(folder, hcl, reason):
    tls = material(folder, "server", f"{hcl} limits {{ rpc_max_conns_per_client = 1 }}")
    async with called(tls, tls) as (_, pool, to):
        await call(pool, to)
        second = RpcPool(policy=tls.outgoing_policy())
        with pytest.raises(RpcRefusedError, match="rpc_max_conns_per_client") as refusal:
            await call(second, to)
        await second.close()
    assert refusal.value.reason == reason
