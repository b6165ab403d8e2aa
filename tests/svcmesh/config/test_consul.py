"""The `consul` block, which configures coexistence mode."""

import re
from pathlib import Path

import pytest

from svcmesh.config import AgentConfig, load_config
from svcmesh.config.settings.consul import ConsulAddress
from svcmesh.errors import ConfigError


def configured(block: str) -> AgentConfig:
    given = {"hcl": [f"consul {{ {block} }}"], "data-dir": "/var/lib/svcmesh", "bind": "127.0.0.1"}
    return load_config(given, [])


def test_servers_are_hosts_with_ports_or_urls() -> None:
    config = configured(
        'servers = ["10.0.0.1:8500", "consul", "https://c.example:8501", "http://[::1]"]'
    )
    assert config.consul.servers == (
        ConsulAddress("10.0.0.1", 8500),
        ConsulAddress("consul", 8500),
        ConsulAddress("c.example", 8501, has_tls=True),
        ConsulAddress("::1", 80),
    )
    assert str(config.consul.servers[2]) == "https://c.example:8501"
    assert config.consul.is_coexisting


def test_coexistence_is_off_without_the_block() -> None:
    config = load_config({"data-dir": "/var/lib/svcmesh", "bind": "127.0.0.1"}, [])
    assert not config.consul.is_coexisting
    assert config.consul.data_dir is None


def test_remote_datacenters_list_their_own_servers() -> None:
    config = configured('datacenters { dc2 = ["10.2.0.1:8500"] }')
    assert config.consul.datacenters == {"dc2": (ConsulAddress("10.2.0.1", 8500),)}
    assert not config.consul.is_coexisting


def test_eureka_is_disabled_in_coexistence_mode() -> None:
    given = {"hcl": ['consul { servers = ["a"] }, ports { eureka = 8761 }'], "dev": True}
    config = load_config(given, [])
    assert config.ports.eureka == -1
    assert any("ports.eureka has no effect with consul.servers" in one for one in config.warnings)


def test_token_is_hidden_from_repr() -> None:
    config = configured('servers = ["a:1"], data_dir = "/opt/consul", token = "7f1c"')
    assert (config.consul.token, config.consul.data_dir) == ("7f1c", Path("/opt/consul"))
    assert "7f1c" not in repr(config)


@pytest.mark.parametrize(
    ("block", "problem"),
    [
        ('servers = "a:8500"', "consul.servers: expected array of strings, got string"),
        ('servers = ["a:8500", "b:x"]', "consul.servers[1]: expected HOST:PORT or http(s)://HOST"),
        ('servers = [""]', "consul.servers[0]: expected HOST:PORT"),
        ('servers = ["a:0"]', "consul.servers[0]: expected HOST:PORT"),
        ('servers = ["ftp://a"]', "consul.servers[0]: expected HOST:PORT"),
        ('servers = ["http://a/consul"]', "consul.servers[0]: expected HOST:PORT"),
        ('data_dir = "/opt/consul"', "consul.data_dir has no effect without consul.servers"),
        ('token = "t"', "consul.token has no effect without consul.servers"),
        ('servers = ["a"], data_dir = "/var/lib/svcmesh/"', "consul.data_dir: must be a different"),
        ("datacenters { dc2 = [] }", "consul.datacenters.dc2: expected at least one server"),
        ('datacenters { dc2 = "a" }', "consul.datacenters.dc2: expected array of strings"),
        ('datacenters { dc1 = ["a"] }', "consul.datacenters.dc1: is the local datacenter"),
        ('server = ["a"]', "invalid config key consul.server (did you mean consul.servers?)"),
    ],
)
def test_invalid_block_error_names_the_setting(block: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(problem)):
        configured(block)


@pytest.mark.parametrize(
    ("address", "shown"),
    [
        ("https://ann:hunter2@a:8501", "https://***@a:8501"),
        ("ann:hunter2@a:8500", "***@a:8500"),
        ("http://a:8500?token=hunter2", "http://a:8500?token=***"),
    ],
)
def test_invalid_server_address_is_quoted_without_its_credentials(address: str, shown: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(f'got "{shown}"')) as raised:
        configured(f'servers = ["{address}"]')
    assert "hunter2" not in str(raised.value)


def test_consul_data_dir_is_rejected_in_dev_mode() -> None:
    given = {"hcl": ['consul { servers = ["a"] data_dir = "/opt/consul" }'], "dev": True}
    with pytest.raises(ConfigError, match=r"consul\.data_dir: cannot be used with -dev"):
        load_config(given, [])
