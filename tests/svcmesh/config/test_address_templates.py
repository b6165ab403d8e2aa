"""Address templates on a fake host. The template forms are those used in Consul's guides."""

import pytest
from msgspec.structs import replace

from svcmesh.config import load_config
from svcmesh.config.address_templates import expand
from svcmesh.config.interfaces import host_addresses
from svcmesh.errors import ConfigError
from tests.svcmesh.config.hosts import on_interface

HOST = [
    on_interface("lo", "127.0.0.1/8", "loopback"),
    on_interface("lo", "::1/128", "loopback"),
    on_interface("docker0", "172.17.0.1/16", "broadcast"),
    on_interface("eth0", "10.1.2.3/24", "broadcast", is_default=True),
    on_interface("eth0", "fe80::1/64", "broadcast", is_default=True),
    on_interface("eth1", "10.9.0.7/16", "broadcast"),
    on_interface("eth1", "fd00::7/64", "broadcast"),
    on_interface("ppp0", "203.0.114.9/32", "pointopoint"),
]


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("{{ GetPrivateIP }}", "10.1.2.3"),
        ("{{GetPrivateIP}}:8301", "10.1.2.3:8301"),
        ("{{ GetPrivateIPs }}", "172.17.0.1 10.9.0.7 10.1.2.3 fd00::7"),
        ("{{ GetPublicIP }}", "203.0.114.9"),
        ('{{ GetInterfaceIP "eth1" }}', "10.9.0.7"),
        ("{{ GetInterfaceIP `eth1` }}", "10.9.0.7"),
        ('{{ GetInterfaceIPs "eth1" }}', "10.9.0.7 fd00::7"),
        ('{{ GetInterfaceIP "eth9" }}', ""),
        ('{{ GetInterfaceIP "lo" }}', ""),  # as in Consul: not forwardable
        ('127.0.0.1 {{ GetInterfaceIP "eth0" }}', "127.0.0.1 10.1.2.3"),
        ('{{ GetAllInterfaces | include "name" "^eth" | include "type" "IPv4" '
         '| join "address" " " }}', "10.1.2.3 10.9.0.7"),
        ('{{ GetAllInterfaces | include "name" "eth1" | include "flags" "forwardable|up" '
         '| attr "address" }}', "10.9.0.7"),
        ('{{ GetPrivateInterfaces | include "network" "10.9.0.0/16" | attr "address" }}',
         "10.9.0.7"),
        ('{{ GetDefaultInterfaces | exclude "type" "IPv6" | attr "address" }}', "10.1.2.3"),
        ('{{ GetAllInterfaces | include "rfc" "1918" | sort "-address" | limit 2 '
         '| join "address" "," }}', "172.17.0.1,10.9.0.7"),
        ('{{ GetAllInterfaces | exclude "name" "docker.*" | include "rfc" "1918" | offset 1 '
         '| attr "network" }}', "10.9.0.0"),
        ('{{ GetAllInterfaces | include "size" "16" | sort "name" | attr "name" }}', "docker0"),
        ('{{- GetAllInterfaces | unique "name" | join "name" "," -}}', "lo,docker0,eth0,eth1,ppp0"),
        ("no template", "no template"),
    ],
)  # fmt: skip
def test_template_expands_to_the_host_addresses(template: str, text: str) -> None:
    assert expand(template, lambda: HOST, at="bind_addr") == text


@pytest.mark.parametrize(
    ("host", "template", "text"),
    [
        ("eth0=10.0.0.9/32 eth0=10.0.0.1/24", "GetPrivateIP", "10.0.0.1"),
        ("eth0=10.0.0.9/32 eth0=10.0.0.1/24", 'GetInterfaceIP "eth0"', "10.0.0.1"),
        ("eth0=11.0.0.9/32 eth0=11.0.0.1/24", "GetPublicIP", "11.0.0.1"),
        ("eth0=10.0.0.1/24 ens5=10.1.0.1/24", 'GetInterfaceIP "^en"', "10.1.0.1"),
        ("eth0=192.0.2.1/24 eth1=10.1.0.1/25", "GetPrivateIP", "10.1.0.1"),
        # Consul finds nothing on these hosts.
        ("eth0=240.0.0.1/24", "GetPrivateIP", "240.0.0.1"),
        ("eth0=fe80::1/64 eth0=192.0.2.1/24", 'GetInterfaceIP "eth0"', "192.0.2.1"),
    ],
)
def test_template_chooses_among_several_addresses(host: str, template: str, text: str) -> None:
    addresses = [on_interface(*one.split("=")) for one in host.split()]
    assert expand(f"{{{{ {template} }}}}", lambda: addresses, at="x") == text


def test_address_with_a_label_is_found_by_its_interface_and_by_its_label() -> None:
    host = [replace(on_interface("eth0", "10.0.0.2/24"), label="eth0:1")]
    for name in ("eth0", "eth0:1"):
        for function in ("GetInterfaceIP", "GetPreferredIP `10.0.0.1/24`"):
            assert expand(f"{{{{ {function} `{name}` }}}}", lambda: host, at="x") == "10.0.0.2"


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        ("{{ GetEverything }}", "unsupported function or arguments: GetEverything"),
        ("{{ GetAllInterfaces }}", 'must end with `attr "address"`'),
        ('{{ GetPrivateIP | attr "address" }}', "no stage can follow a stage that"),
        ('{{ GetAllInterfaces | include "name" "(" | attr "address" }}', "name '('"),
        ('{{ GetAllInterfaces | include "network" "x" | attr "address" }}', "network 'x'"),
        ('{{ GetAllInterfaces | include "color" "x" | attr "address" }}', "selector 'color'"),
        ('{{ GetAllInterfaces | sort "color" | attr "address" }}', "sort key 'color'"),
        ('{{ GetAllInterfaces | attr "color" }}', "unsupported address attribute 'color'"),
        ('{{ GetAllInterfaces | include "rfc" "1" | attr "address" }}', "RFC number 1"),
        ('{{ GetAllInterfaces || attr "address" }}', "empty pipeline stage"),
        ('{{ "GetAllInterfaces }}', "cannot parse"),
    ],
)
def test_invalid_template_error_names_the_setting(template: str, problem: str) -> None:
    with pytest.raises(ConfigError) as caught:
        expand(template, lambda: HOST, at="bind_addr")
    assert str(caught.value).startswith("bind_addr: unable to parse address template {{")
    assert problem in str(caught.value)


def test_host_addresses_include_loopback() -> None:
    own = [one for one in host_addresses() if str(one.ip) == "127.0.0.1"]
    assert [(str(one.network), one.is_private, "up" in one.flags) for one in own] == [
        ("127.0.0.0/8", False, True)
    ]


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        ("vpn0=10.200.0.5/32 eth1=10.9.0.99/16 eth1=10.9.0.7/16", "10.9.0.7"),
        ("eth1=10.9.0.8/16 bond0=10.9.0.7/16", "10.9.0.7"),
        ("eth1=10.9.0.99/32 eth1=10.8.0.1/24 eth1=10.9.0.8/16 eth1=10.9.0.9/16", "10.9.0.8"),
        ("vpn0=10.200.0.5/24 eth1=10.8.0.1/24", "10.8.0.1"),
        ("vpn0=10.200.0.5/24 eth1=10.9.0.99/32 eth1=fd00::7/64 eth1=203.0.114.9/24", ""),
    ],
)
def test_preferred_address_is_kept_until_its_interface_replaces_it(
    addresses: str, expected: str
) -> None:
    host = [on_interface(*one.split("="), "broadcast") for one in addresses.split()]
    assert expand('{{ GetPreferredIP "10.9.0.7/16" "eth1" }}', lambda: host, at="x") == expected


def test_preferred_address_without_a_network_is_replaced_by_another_such_address() -> None:
    assert (
        expand('{{ GetPreferredIP "203.0.114.1" "ppp0" }}', lambda: HOST, at="x") == "203.0.114.9"
    )
    with pytest.raises(ConfigError, match="expected an address"):
        expand('{{ GetPreferredIP "ppp0" "203.0.114.1" }}', lambda: HOST, at="x")


def recursors(*texts: str) -> tuple[tuple[str, int], ...]:
    return load_config(
        {"dev": True, "recursor": texts}, [], addresses_of_host=lambda: HOST
    ).recursors


def test_recursors_accept_templates_with_a_port_or_several_results() -> None:
    both = '{{ GetAllInterfaces | include "name" "eth1" | join "address" " " }}'
    assert recursors("{{ GetPrivateIP }}:5353", both) == (
        ("10.1.2.3", 5353),
        ("10.9.0.7", 53),
        ("fd00::7", 53),
    )


def test_recursor_template_without_an_address_is_an_error() -> None:
    with pytest.raises(ConfigError, match=r"^recursors.*finds no address"):
        recursors('{{ GetInterfaceIP "eth9" }}')


def test_empty_recursor_is_ignored_as_in_consul() -> None:
    assert recursors("", "10.0.0.1") == (("10.0.0.1", 53),)
