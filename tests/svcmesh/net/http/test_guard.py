"""Validation of the Host header against DNS rebinding."""

from pathlib import Path

import pytest

from svcmesh.net.http.guard import RequestGuard, local_host_names
from svcmesh.net.http.messages import ApiError
from svcmesh.net.http.settings import GuardSettings

SETTINGS = GuardSettings(
    allowed_hosts=("Proxy.example",), allowed_domains=("svcmesh.", "consul.", "")
)


def is_allowed(client: str, host: str) -> bool:
    guard = RequestGuard(SETTINGS, hosts=("web1",))
    try:
        # Check twice, because accepted hosts are cached.
        for _ in range(2):
            guard.check_request("GET", "/v1/x", client, {"host": host})
    except ApiError as error:
        return error.http_status != 403 or "http_config.allowed_hosts" not in error.text
    return True


@pytest.mark.parametrize(
    "host",
    ["", "localhost:8500", "LOCALHOST", "127.0.0.1:8500", "[::1]:8500", "10.0.0.1", "web1:8500",
     "consul.service.consul:8500", "a.svcmesh.", "proxy.example"],
)  # fmt: skip
def test_loopback_client_may_use_local_and_allowed_hosts(host: str) -> None:
    assert is_allowed("127.0.0.1", host)


@pytest.mark.parametrize(
    "host", ["evil.example:8500", "127.0.0.1.evil.example", "consul", "notconsul", "[", "//", "\n"]
)
def test_loopback_client_with_a_foreign_host_is_rejected(host: str) -> None:
    assert not is_allowed("127.0.0.1", host)
    assert not is_allowed("::1", host)


def test_non_loopback_client_may_use_any_host() -> None:
    assert is_allowed("10.0.0.2", "consul.example.com")
    assert is_allowed("", "socket")


def test_local_host_names_include_loopback_aliases(tmp_path: Path) -> None:
    table = tmp_path / "hosts"
    table.write_text("127.0.0.1 localhost\n127.0.1.1 web1.corp web1 # us\n10.0.0.9 db\n\nx\n")
    found = local_host_names(table)
    assert {"localhost", "web1.corp", "web1"} <= found
    assert "db" not in found
