"""Detection and templates prefer usable and stable addresses, and report what they do not find."""

from errno import EAFNOSUPPORT
from ipaddress import ip_address
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from svcmesh.config import interfaces, load_config
from svcmesh.config.reachability import address_warnings
from svcmesh.errors import ConfigError
from tests.svcmesh.config.hosts import DOCKER, LOOPBACK, PRIVATE, on_interface

BALANCER = on_interface("lo", "10.7.7.7/32", "loopback")
DOWN = replace(on_interface("eth2", "10.2.0.5/24"), flags=frozenset())
STABLE = on_interface("eth0", "2f00:1::5/64")
TEMPORARY = replace(on_interface("eth0", "2f00:1::abcd/64"), is_expiring=True)
DUPLICATE = replace(on_interface("eth0", "2f00:1::4/64"), is_tentative=True)
OTHER_NETWORK = on_interface("eth0", "fd00::5/64")
UNSUITABLE = [
    replace(STABLE, is_tentative=True),
    on_interface("eth0", "fe80::5/64"),
    on_interface("lo", "2f00:7::7/128", "loopback"),
    replace(on_interface("docker0", "2f00:9::1/64"), is_local_bridge=True),
    PRIVATE,
]
ON_DOCKER = '{{ GetInterfaceIP "docker0" }}'


def load(addresses, **flags):
    flags = {name.replace("_", "-"): value for name, value in flags.items()}
    flags |= {"data-dir": "/var/lib/svcmesh", "node": "n1"}
    return load_config(flags, [], addresses_of_host=lambda: [*addresses, LOOPBACK])


@pytest.mark.parametrize(
    ("bind", "addresses", "chosen"),
    [
        ("0.0.0.0", [BALANCER, DOWN, PRIVATE], PRIVATE),
        ("0.0.0.0", [BALANCER], BALANCER),
        ("0.0.0.0", [], LOOPBACK),
        ("::", [TEMPORARY, STABLE], STABLE),
        ("::", [TEMPORARY], TEMPORARY),
        ('{{ GetInterfaceIP "lo" }}', [BALANCER, PRIVATE], BALANCER),
        ('{{ GetInterfaceIP "eth0" }}', [TEMPORARY, OTHER_NETWORK, STABLE], STABLE),
        ("{{ GetPublicIP }}", [TEMPORARY, STABLE], STABLE),
        ("{{ GetPublicIP }}", [DUPLICATE, STABLE], STABLE),
        ("{{ GetPublicIP }}", [DUPLICATE], DUPLICATE),
        ("{{ GetPreferredIP `2f00:1::abcd/64` `eth0` }}", [TEMPORARY, STABLE], STABLE),
        ('{{ GetAllInterfaces | limit 1 | attr "address" }}', [TEMPORARY, STABLE], STABLE),
        ('{{ GetAllInterfaces | attr "address" }}', [TEMPORARY, STABLE], STABLE),
        ('{{ GetAllInterfaces | attr "address" }}', [TEMPORARY, *UNSUITABLE], TEMPORARY),
        ('{{ GetAllInterfaces | attr "address" }}', [BALANCER, PRIVATE], BALANCER),
    ],
)
def test_advertised_address_is_usable_and_stable_if_possible(bind, addresses, chosen):
    assert load(addresses, bind=bind).advertise_addr == str(chosen.ip)


def test_two_usable_private_addresses_are_an_error():
    with pytest.raises(ConfigError, match=r"Found: 10\.0\.0\.5, 172\.17\.0\.1"):
        load([BALANCER, PRIVATE, DOCKER])


@pytest.mark.parametrize(
    ("flags", "state"),
    [("80", (False, False)), ("01", (True, False)), ("a0", (True, False)), ("c0", (False, True))],
)
def test_state_of_an_ipv6_address_comes_from_the_kernel(tmp_path, monkeypatch, flags, state):
    table = tmp_path / "if_inet6"
    table.write_text(f"{ip_address('fd00::1').packed.hex()} 02 40 00 {flags}     eth0\n")
    monkeypatch.setattr(interfaces, "_IPV6_ADDRESSES", table)
    listed = {"eth0": [SimpleNamespace(address="fd00::1", netmask=None)]}
    monkeypatch.setattr("psutil.net_if_addrs", lambda: listed)
    [found] = interfaces.host_addresses()
    assert (found.is_expiring, found.is_tentative) == state


def test_listener_template_is_reported_until_the_agent_listens_on_its_address():
    flags = {"bind": "10.0.0.5", "client": f"127.0.0.1 {ON_DOCKER}"}
    early = load([PRIVATE], **flags)
    assert sum(f"{ON_DOCKER} finds no address" in one for one in early.warnings) == 1
    [warning] = address_warnings(early, lambda: [PRIVATE, DOCKER])
    assert "now finds 172.17.0.1" in str(warning)
    assert "docker0" not in str(load([PRIVATE, DOCKER], **flags).warnings)


@pytest.mark.parametrize("flags", [{"retry_join": (ON_DOCKER,)}, {"bind": f"10.0.0.5 {ON_DOCKER}"}])
def test_other_templates_that_find_nothing_are_reported(flags):
    assert f"{ON_DOCKER} finds no address" in str(load([PRIVATE], **flags).warnings)


@pytest.mark.parametrize("at_start", [[], [DOCKER]])
@pytest.mark.parametrize("overridden", ["dns http", "dns http https grpc grpc_tls"])
def test_client_addr_template_that_no_listener_uses_is_not_reported(overridden, at_start):
    hcl = tuple(f'addresses {{ {name} = "127.0.0.1" }}' for name in overridden.split())
    config = load(at_start, bind="10.0.0.5", client=f"127.0.0.1 {ON_DOCKER}", hcl=hcl)
    assert "docker0" not in str(config.warnings)
    assert address_warnings(config, lambda: [PRIVATE, DOCKER]) == []


def test_template_of_one_listener_is_reported_although_another_has_its_address():
    hcl = ('addresses { dns = "127.0.0.1 {{ GetInterfaceIP `docker0` }}" }',)
    config = load([PRIVATE], bind="10.0.0.5", client="172.17.0.1", hcl=hcl)
    [warning] = address_warnings(config, lambda: [PRIVATE, DOCKER])
    assert "addresses.dns" in str(warning)


@pytest.mark.parametrize(
    ("flags", "socket_error", "bound"),
    [
        ({"server": True}, None, "::"),
        ({"server": True}, OSError(EAFNOSUPPORT, "the kernel has no IPv6"), "0.0.0.0"),
        ({"server": True, "serf_wan_port": -1}, None, "0.0.0.0"),
        ({"server": False}, None, "0.0.0.0"),
    ],
)
def test_wildcard_bind_covers_an_ipv6_wan_address_if_it_can_be_served(flags, socket_error, bound):
    with patch("socket.socket", side_effect=socket_error):
        config = load([PRIVATE], advertise_wan="fd00::5", **flags)
    assert (config.bind_addr, config.serf_wan_addr) == (bound, bound)
    assert config.advertise_addr == "10.0.0.5"
