"""TLS clients accept the trust anchors and host names that Go accepts, and no others."""

import ssl
from pathlib import Path

import pytest

from svcmesh.net.api_connection import TlsFiles
from svcmesh.net.rpc.security import covers_any
from svcmesh.net.tls.client import ClientContext
from svcmesh.net.tls.host_names import is_valid_for
from tests.svcmesh.net.tls.authorities import HOST_NAMES, Issuer
from tests.svcmesh.net.tls.handshakes import accepts, connect


@pytest.mark.parametrize(
    ("kind", "name", "host", "expected"),
    [
        *(("DNS", pattern, host, True) for pattern, host in HOST_NAMES.items()),
        ("DNS", "App.test", "aPP.test.", True),
        ("DNS", "xn--bcher-kva.test", "bücher.test", True),
        ("DNS", "app.test.", "app.test", False),
        ("DNS", "*.test", "a.b.test", False),
        ("DNS", "*.test", "test", False),
        ("DNS", "*.test", ".test", False),
        ("DNS", "app.test.", "app.test.", True),
        ("DNS", "\N{KELVIN SIGN}.test", "k.test", False),
        ("DNS", "*", "app", False),
        ("DNS", "*.", "app", False),
        ("DNS", "a*.b.test", "app.b.test", False),
        ("DNS", "a.*.test", "a.b.test", False),
        ("DNS", "app.test\0.other.test", "app.test", False),
        ("DNS", "", "", False),
        ("DNS", "10.0.0.1", "10.0.0.1", False),
        ("DNS", "*.0.0.1", "10.0.0.1", False),
        ("IP Address", "FE80:0:0:0:0:0:0:1", "fe80::1%eth0", True),
        ("IP Address", "10.0.0.1", "::ffff:10.0.0.1", True),
        ("IP Address", "10.0.0.1", "10.0.0.2", False),
        ("URI", "app.test", "app.test", False),
        ("commonName", "app.test", "app.test", True),
        ("commonName", "*.app.test", "www.app.test", True),
        ("commonName", "*.test", "app.test", False),
        ("commonName", "10.0.0.1", "10.0.0.1", False),
    ],
)
def test_host_name_matching(kind: str, name: str, host: str, expected: bool) -> None:
    certificate = {"subjectAltName": [(kind, name)], "subject": [[(kind, name)]]}
    assert is_valid_for(certificate, host) is expected


def test_common_name_is_ignored_if_there_are_dns_names() -> None:
    certificate = {"subjectAltName": [("DNS", "a.test")], "subject": [[("commonName", "b.test")]]}
    assert not is_valid_for(certificate, "b.test")


def test_consul_server_may_have_a_wildcard_certificate() -> None:
    certificate = {"subjectAltName": [("DNS", "*.dc1.consul")]}
    assert covers_any(certificate, ["server.dc1.consul"])
    assert not covers_any(certificate, ["server.dc2.consul"])


@pytest.mark.parametrize("source", ["ca_file", "ca_path", "SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_issuing_ca_is_trusted_beside_a_damaged_certificate(
    source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root, trusted = Issuer(tmp_path, "root"), tmp_path / "trusted"
    issuing = Issuer(tmp_path, "issuing", parent=root)
    trusted.mkdir()
    damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    (trusted / "company.crt").write_text(damaged + issuing.pem)
    path = str(trusted / "company.crt" if source.lower().endswith("file") else trusted)
    for variable in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(variable, path if source == variable else str(tmp_path / "absent"))
    context = TlsFiles(**{source: path} if source.islower() else {}).context()
    assert accepts(context, issuing.server("*.test"), "my_app.test.")
    assert not accepts(context, issuing.server("other.test"), "app.test")
    assert not accepts(context, issuing.server("app.test", days=-1), "app.test")
    assert not accepts(context, root.server("app.test"), "app.test")
    assert context.minimum_version == ssl.create_default_context().minimum_version
    assert context.get_ciphers() == ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).get_ciphers()


def test_one_matching_name_among_several_is_enough() -> None:
    names = [("DNS", "a.test"), ("DNS", "b.test"), ("IP Address", "10.0.0.1")]
    assert all(is_valid_for({"subjectAltName": names}, host) for _, host in names)


@pytest.mark.filterwarnings("ignore:check_hostname requires server_hostname")
def test_host_name_must_match_unless_another_is_allowed_or_nothing_is_verified(tmp_path) -> None:
    ca, context = Issuer(tmp_path, "ca"), ClientContext()
    context.trust_file(str(ca.file))
    server = ca.server("app.test")
    assert connect(context, server, "app.test.").server_hostname == "app.test"
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        connect(context, server, "other.test")
    # Newer versions of Python reject a missing name before the handshake.
    with pytest.raises(ValueError, match=r"Hostname mismatch|requires server_hostname"):
        connect(context, server, None)
    context.other_names = ("app.test",)
    assert connect(context, server, "other.test")
    context.skip_verification()
    assert connect(context, Issuer(tmp_path, "unknown").server("a.test"), "other.test")
