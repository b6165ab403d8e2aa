"""Tests for finding the local agent's API address during a migration."""

import pytest

from cli.commands.migrate.host_context import agent_address
from cli.errors import CommandError
from svcmesh.config import load_config


@pytest.mark.parametrize(
    ("hcl", "address"),
    [
        ("", "http://127.0.0.1:8500"),
        ('client_addr = "0.0.0.0"', "http://127.0.0.1:8500"),
        ('addresses { http = "unix:///run/consul.sock 10.0.0.7" }', "http://10.0.0.7:8500"),
        ('addresses { http = "unix:///run/consul.sock" }', "unix:///run/consul.sock"),
    ],
)
def test_agent_address_comes_from_the_configuration(hcl: str, address: str) -> None:
    assert agent_address(load_config({"dev": True, "hcl": [hcl]}, [])) == address


def test_disabled_http_api_is_an_error() -> None:
    with pytest.raises(CommandError, match="HTTP API is disabled"):
        agent_address(load_config({"dev": True, "hcl": ["ports { http = -1 }"]}, []))
