import os
import ssl
import threading
from pathlib import Path

import pytest

from svcmesh.net.api_connection import (
    AccessError,
    TlsFiles,
    TokenFile,
    parse_address,
    resolve_api_connection,
)


@pytest.mark.parametrize(
    ("text", "scheme", "host", "port", "base_url"),
    [
        ("127.0.0.1:8500", "http", "127.0.0.1", 8500, "http://127.0.0.1:8500"),
        ("host", "http", "host", 80, "http://host"),
        ("https://host", "https", "host", 443, "https://host"),
        ("http://[::1]:8500", "http", "::1", 8500, "http://[::1]:8500"),
        (":8500", "http", "127.0.0.1", 8500, "http://:8500"),
        ("http://u:p@host:1", "http", "host", 1, "http://host:1"),
    ],
)
def test_address_is_parsed_with_or_without_a_scheme(
    text: str, scheme: str, host: str, port: int, base_url: str
) -> None:
    access = parse_address(text)
    assert (access.scheme, access.host, access.port) == (scheme, host, port)
    assert access.base_url == base_url


def test_a_socket_has_a_path_and_no_host() -> None:
    access = parse_address("unix:///run/svcmesh.sock")
    assert (access.socket_path, access.host) == ("/run/svcmesh.sock", "")


def test_default_address_is_used_without_arguments_or_environment() -> None:
    access = resolve_api_connection(environ={})
    assert access.base_url == "http://127.0.0.1:8500"
    assert access.headers() == {}


def test_arguments_override_svcmesh_variables_which_override_consul_variables() -> None:
    environ = {"CONSUL_HTTP_ADDR": "consul:1", "SVCMESH_HTTP_ADDR": "svcmesh:1"}
    assert resolve_api_connection(environ=environ).host == "svcmesh"
    assert resolve_api_connection("given:1", environ=environ).host == "given"


@pytest.mark.parametrize(("address", "scheme"), [("h:1", "https"), ("http://h:1", "http")])
def test_ssl_variable_applies_only_to_an_address_without_a_scheme(
    address: str, scheme: str
) -> None:
    environ = {"CONSUL_HTTP_SSL": "true", "CONSUL_HTTP_ADDR": address}
    assert resolve_api_connection(environ=environ).scheme == scheme


@pytest.mark.parametrize("name", ["CONSUL_HTTP_SSL", "CONSUL_HTTP_SSL_VERIFY"])
def test_invalid_boolean_variable_is_rejected(name: str) -> None:
    with pytest.raises(AccessError, match="could not parse"):
        resolve_api_connection(environ={name: "yes please"})


def test_credentials_are_sent_but_omitted_from_repr() -> None:
    access = resolve_api_connection(
        environ={"CONSUL_HTTP_TOKEN": "t0ken", "CONSUL_HTTP_AUTH": "user:pass"}
    )
    assert access.headers() == {"X-Consul-Token": "t0ken", "Authorization": "Basic dXNlcjpwYXNz"}
    assert "t0ken" not in repr(access)
    assert "pass" not in repr(access)


def test_tls_verification_is_on_by_default() -> None:
    assert TlsFiles().context().verify_mode is ssl.CERT_REQUIRED
    off = resolve_api_connection(environ={"CONSUL_HTTP_SSL_VERIFY": "false"}).tls
    assert off.context().verify_mode is ssl.CERT_NONE


def test_invalid_ca_file_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "ca.pem"
    file.write_text("no certificate")
    with pytest.raises(AccessError, match="TLS files are not usable"):
        TlsFiles(ca_file=str(file)).context()


@pytest.mark.parametrize("text", ["u:hunter2@h:x", "u:hunter2/@h", "u:hunter2 @h", "u:hunter2@"])
def test_error_for_an_invalid_address_omits_the_password(text: str) -> None:
    with pytest.raises(AccessError) as raised:
        parse_address(text)
    assert "hunter2" not in str(raised.value)


def test_token_from_a_named_pipe_is_read_only_once(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "token")
    threading.Thread(target=pipe.write_text, args=("first",)).start()
    file = TokenFile(str(pipe))
    # A second read of the pipe would hang, so detect it with a regular file.
    pipe.unlink()
    pipe.write_text("second")
    assert file.read() == "first"
