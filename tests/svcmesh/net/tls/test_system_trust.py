"""Which files a TLS client trusts."""

import ssl
from types import SimpleNamespace

import pytest

from svcmesh.net.tls import client
from svcmesh.net.tls.client import ClientContext
from tests.svcmesh.net.tls.authorities import Issuer
from tests.svcmesh.net.tls.handshakes import accepts


def trusted(context):
    return {ca["subject"][0][0][1] for ca in context.get_ca_certs()}


def write_ca(folder):
    """Create `folder` with a CA of the same name, and return the CA's file."""
    folder.mkdir()
    return str(Issuer(folder, folder.name).file)


@pytest.mark.parametrize(
    ("variable", "expected"),
    [
        ("", {"openssl-file", "openssl-dir", "first-bundle", "system-dir"}),
        ("SSL_CERT_FILE", {"openssl-file", "openssl-dir", "system-dir"}),
        ("SSL_CERT_DIR", {"openssl-file", "openssl-dir", "first-bundle"}),
    ],
)
def test_environment_variable_replaces_the_systems_cas(tmp_path, monkeypatch, variable, expected):
    for name in "openssl-dir", "system-dir", "system-dir/nested":
        write_ca(tmp_path / name)
    paths = SimpleNamespace(
        cafile=write_ca(tmp_path / "openssl-file"), capath=f"{tmp_path}/openssl-dir"
    )
    bundles = [write_ca(tmp_path / name) for name in ("first-bundle", "second-bundle")]
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr(client, "SYSTEM_BUNDLES", [f"{tmp_path}/absent", *bundles])
    monkeypatch.setattr(client, "SYSTEM_DIRECTORIES", [f"{tmp_path}/system-dir"])
    for name, path in ("SSL_CERT_FILE", paths.cafile), ("SSL_CERT_DIR", paths.capath):
        monkeypatch.setenv(name, path if name == variable else "")
    context = ClientContext()
    context.trust_system()
    assert trusted(context) == expected


def test_ca_directory_includes_subdirectories_and_files_with_hashed_names(tmp_path):
    write_ca(tmp_path / "nested")
    hashed = Issuer(tmp_path, "hashed")
    hashed.file.rename(tmp_path / "f0b136ba.0")  # from `openssl x509 -hash`
    context = ClientContext()
    context.trust_directory(str(tmp_path))
    assert trusted(context) == {"nested"}
    assert accepts(context, hashed.server("app.test"), "app.test")


def test_ca_file_without_a_certificate_is_an_error(tmp_path):
    (tmp_path / "ca.pem").write_text("damaged")
    with pytest.raises(ssl.SSLError):
        ClientContext().trust_file(f"{tmp_path}/ca.pem")
