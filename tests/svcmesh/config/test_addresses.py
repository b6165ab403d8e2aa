"""Bind, advertise and join addresses."""

from pathlib import Path

import pytest

from svcmesh.config import load_config
from svcmesh.errors import ConfigError
from tests.svcmesh.config.conftest import Write, load, load_error


def test_retry_join_accepts_exec_and_kubernetes_sources() -> None:
    given = ("exec=/bin/find 'a b'", 'provider=k8s label_selector="app=consul"', "10.0.0.1")
    assert load(retry_join=given).retry_join == given


@pytest.mark.parametrize(
    ("place", "text"),
    [
        ("provider=digitalocean tag_name=consul", '"exec=doctl compute droplet list --tag-name=c'),
        ("provider=vsphere", 'such as "exec=PROGRAM"'),
        ("provider=k8s kubeconfig=/x", "provider=k8s does not support kubeconfig: it uses the"),
        ("exec=", "exec= needs a program"),
    ],
)  # fmt: skip
def test_unsupported_join_source_is_rejected_with_an_alternative(place: str, text: str) -> None:
    assert text in load_error(retry_join=(place,))


def test_wildcard_bind_advertises_the_only_private_address() -> None:
    assert load().advertise_addr == "10.0.0.5"
    assert load(bind="127.0.0.2").advertise_addr == "127.0.0.2"
    assert load(advertise="192.0.2.9").advertise_addr == "192.0.2.9"


@pytest.mark.parametrize(
    ("flags", "bound"),
    [
        ({"advertise": "fd00::1"}, "::"),
        ({"advertise": "fd00::1", "bind": "0.0.0.0"}, "::"),
        ({"advertise": "fd00::1", "bind": "fd00::2"}, "fd00::2"),
        ({"advertise": "192.0.2.9"}, "0.0.0.0"),
    ],
)
def test_wildcard_bind_covers_an_advertised_ipv6_address(flags: dict[str, str], bound: str) -> None:
    config = load(**flags)
    assert (config.bind_addr, config.serf_lan_addr, config.serf_wan_addr) == (bound,) * 3


def test_zero_or_several_private_addresses_require_advertise() -> None:
    several = ("10.0.0.5", "172.17.0.1")
    assert load_error(private=()).startswith("No private IPv4 address found.")
    assert load_error(private=several).startswith("Multiple private IPv4 addresses found.")
    assert load(advertise="172.17.0.1", private=several).advertise_addr == "172.17.0.1"


def test_host_with_only_loopback_advertises_loopback() -> None:
    assert load(private=("127.0.0.1",)).advertise_addr == "127.0.0.1"
    assert load(private=("127.0.0.1", "10.0.0.5")).advertise_addr == "10.0.0.5"
    assert load_error(private=("127.0.0.1", "192.0.0.9")).startswith(
        "No private IPv4 address found."
    )


def test_serf_lan_and_tagged_addresses_can_be_set(write: Write) -> None:
    given = {"serf_lan": "10.0.0.6", "tagged_addresses": {"wan": "198.51.100.1", "vpn": "fd00::1"}}
    config = load(write("1.json", given))
    assert (config.bind_addr, config.serf_lan_addr) == ("0.0.0.0", "10.0.0.6")
    assert config.tagged_addresses == {
        "lan": "10.0.0.5", "lan_ipv4": "10.0.0.5", "wan": "198.51.100.1", "wan_ipv4": "10.0.0.5",
        "vpn": "fd00::1",
    }  # fmt: skip
    assert load().serf_lan_addr == "0.0.0.0"
    assert "tagged_addresses.wan: invalid ip address: x" in load_error(
        write("2.json", {"tagged_addresses": {"wan": "x"}})
    )
    assert "tagged_addresses.wan: expected an IP address" in load_error(
        write("2.json", {"tagged_addresses": {"wan": " "}})
    )


def test_serf_lan_rejects_multiple_addresses(write: Write) -> None:
    several = write("1.json", {"serf_lan": "10.0.0.6 10.0.0.7"})
    assert "serf_lan cannot contain multiple addresses" in load_error(several)


def test_docker_address_defaults_to_advertise_and_must_be_single(write: Write) -> None:
    assert load().docker.address == "10.0.0.5"
    assert load(write("1.json", {"docker": {"address": "10.0.0.6"}})).docker.address == "10.0.0.6"
    several = write("2.json", {"docker": {"address": "10.0.0.6 10.0.0.7"}})
    assert "docker.address cannot contain multiple addresses" in load_error(several)


def test_client_addr_is_the_default_for_http_and_dns(
    write: Write,
) -> None:
    config = load(write("1.json", {"addresses": {"dns": "127.0.0.9"}}), client="127.0.0.1 [::1]")
    assert config.client_addrs == config.http_addrs == ("127.0.0.1", "::1")
    assert config.dns_addrs == ("127.0.0.9",)


def test_http_and_dns_can_be_disabled() -> None:
    config = load(http_port="-1", dns_port="-1")
    assert (config.ports.http, config.ports.dns) == (-1, -1)


def test_templates_are_expanded_in_address_settings(write: Write) -> None:
    config = load(
        write("1.json", {"retry_join": ["{{ GetPrivateIP }}:8301"]}),
        bind="{{ GetPrivateIP }}",
        client='127.0.0.1 {{ GetInterfaceIP "eth0" }}',
    )
    assert config.bind_addr == "10.0.0.5"
    assert config.client_addrs == ("127.0.0.1", "10.0.0.5")
    assert config.retry_join == ("10.0.0.5:8301",)


def test_node_name_defaults_to_the_real_host_name() -> None:
    config = load_config({"dev": True, "bind": "127.0.0.1"}, [])
    assert config.node_name


def test_wan_addresses_default_to_the_lan_addresses() -> None:
    def wan(**flags: str) -> tuple[str, str]:
        config = load_config({"dev": True, "bind": "10.0.0.1", **flags}, [])
        return config.serf_wan_addr, config.advertise_addr_wan

    assert wan() == ("10.0.0.1", "10.0.0.1")
    assert wan(advertise="192.0.2.1") == ("10.0.0.1", "192.0.2.1")
    assert wan(**{"advertise-wan": "192.0.2.1"}) == ("10.0.0.1", "192.0.2.1")
    assert wan(**{"serf-wan-bind": "10.9.0.1"}) == ("10.9.0.1", "10.9.0.1")
    assert wan(**{"serf-wan-bind": "0.0.0.0"}) == ("0.0.0.0", "10.0.0.1")
    with pytest.raises(ConfigError, match="Advertise WAN address cannot be"):
        wan(**{"advertise-wan": "0.0.0.0"})
    with pytest.raises(ConfigError, match="serf_wan cannot contain multiple addresses"):
        wan(**{"serf-wan-bind": "10.0.0.1 10.0.0.2"})


def test_only_a_server_joins_over_the_wan(tmp_path: Path) -> None:
    client: dict[str, object] = {"data-dir": str(tmp_path), "bind": "127.0.0.1"}
    (warning,) = load_config({**client, "retry-join-wan": ["x"]}, []).warnings
    assert warning.startswith("retry_join_wan has no effect")
    with pytest.raises(ConfigError, match="start_join_wan: only a server"):
        load_config({**client, "join-wan": ["x"]}, [])
    with pytest.raises(ConfigError, match="start_join_wan: only a server"):
        load_config({"dev": True, "join-wan": ["x"], "serf-wan-port": -1}, [])
    config = load_config({"dev": True, "retry-join-wan": ["x"], "join-wan": ["y"]}, [])
    assert (config.retry_join_wan, config.start_join_wan) == (("x",), ("y",))
    assert not config.warnings


@pytest.mark.parametrize(
    ("hcl", "error"),
    [
        ('addresses { http = "0.0.0.0" } ports { http = 8600 }',
         "HTTP address 0.0.0.0:8600 overlaps DNS address 127.0.0.1:8600"),
        ('addresses { dns = "::" } ports { http = 8600 }',
         "HTTP address 127.0.0.1:8600 overlaps DNS address [::]:8600"),
        ('addresses { http = "0.0.0.0 127.0.0.1" }',
         "HTTP address 127.0.0.1:8500 overlaps HTTP address 0.0.0.0:8500"),
        ("ports { http = 8301 }",
         "Serf LAN address 0.0.0.0:8301 overlaps HTTP address 127.0.0.1:8301"),
        ("server = true ports { http = 8300 }",
         "RPC address 0.0.0.0:8300 overlaps HTTP address 127.0.0.1:8300"),
        ("server = true ports { http = 8302 }",
         "Serf WAN address 0.0.0.0:8302 overlaps HTTP address 127.0.0.1:8302"),
    ],
)  # fmt: skip
def test_wildcard_address_collides_with_addresses_that_it_covers(hcl: str, error: str) -> None:
    assert error in load_error(hcl=(hcl,))


@pytest.mark.parametrize(
    "hcl",
    [
        'addresses { http = "0.0.0.0 ::" }',
        'addresses { http = "0.0.0.0", dns = "::1" } ports { http = 8600 }',
        # With an IPv4 address next to it, `::` serves only IPv6.
        'addresses { dns = ":: 127.0.0.2" } ports { http = 8600 }',
        'bind_addr = "10.0.0.5" ports { http = 8301 }',
        # Only servers listen on the RPC and WAN ports.
        "ports { http = 8300, dns = 8302 }",
    ],
)
def test_listeners_that_do_not_overlap_can_share_a_port(hcl: str) -> None:
    assert load(hcl=(hcl,)).ports.http > 0
