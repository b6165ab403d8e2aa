"""Listing the host's addresses, from fake kernel tables."""

import errno
from types import SimpleNamespace

import psutil
import pytest

from svcmesh.config import interfaces
from svcmesh.config.loading import load_config

ROUTES = """\
Iface Destination Gateway  Flags RefCnt Use Metric Mask     MTU Window IRTT
tun0  00000000    0100080A 0003  0      0   0      00000080 0   0      0
wg0   00000000    00000000 0001  0      0   50     00000000 0   0      0
br0   00000000    0100000A 0003  0      0   100    00000000 0   0      0
wlan0 00000000    0101000A 0003  0      0   600    00000000 0   0      0
"""


@pytest.fixture
def addresses_of(tmp_path, monkeypatch):
    """Return a function that lists the addresses of a host with the given interfaces or labels."""
    (tmp_path / "route").write_text(ROUTES)
    monkeypatch.setattr(interfaces, "_IPV4_ROUTES", tmp_path / "route")
    monkeypatch.setattr(interfaces, "_IPV6_ROUTES", tmp_path / "none")
    monkeypatch.setattr(interfaces, "_INTERFACES", tmp_path)

    def addresses_of(*names: str):
        address = SimpleNamespace(address="10.0.0.5", netmask="255.0.0.0")
        stats = {name: SimpleNamespace(flags="up") for name in names if ":" not in name}
        monkeypatch.setattr(psutil, "net_if_addrs", lambda: {name: [address] for name in names})
        monkeypatch.setattr(psutil, "net_if_stats", lambda: stats)
        return {one.label or one.name: one for one in interfaces.host_addresses()}

    return addresses_of


def test_best_default_route_with_a_gateway_takes_precedence(addresses_of) -> None:
    found = addresses_of("tun0", "wg0", "br0", "wlan0").items()
    assert {name for name, one in found if one.is_default} == {"wg0", "br0", "wlan0"}
    assert {name for name, one in found if one.is_backup} == {"wg0", "wlan0"}


def test_address_with_a_label_belongs_to_its_interface(addresses_of) -> None:
    address = addresses_of("br0", "br0:1")["br0:1"]
    assert (address.name, address.flags, address.is_default) == ("br0", {"up"}, True)


def test_addresses_are_listed_if_a_link_refuses_to_report_its_speed(
    addresses_of, monkeypatch
) -> None:
    def refuse():
        raise OSError(errno.ENOTTY, "Inappropriate ioctl for device")

    expected = addresses_of("br0")["br0"]
    monkeypatch.setattr(psutil, "net_if_stats", refuse)
    assert interfaces.host_addresses() == [expected]


def test_bridge_is_local_without_a_default_route_or_a_port_to_other_hosts(
    tmp_path, addresses_of
) -> None:
    for port, uevent in {"veth1": "", "eth0": "", "bond0": "DEVTYPE=bond\n"}.items():
        (tmp_path / port).mkdir()
        (tmp_path / port / "uevent").write_text(f"{uevent}INTERFACE={port}\n")
    (tmp_path / "eth0/device").mkdir()
    ports = {"virbr0": "", "docker0": "veth1", "br0": "veth1", "br1": "eth0", "br2": "bond0"}
    for bridge, port in ports.items():
        (tmp_path / bridge / "brif" / port).mkdir(parents=True)
    found = addresses_of(*ports, "veth1").items()
    assert {name for name, one in found if one.is_local_bridge} == {"virbr0", "docker0"}


def test_without_netlink_the_error_names_bind_addr_and_a_fixed_address_works(monkeypatch):
    def refuse():
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr(psutil, "net_if_addrs", refuse)
    with pytest.raises(OSError, match=r"not supported by protocol.*netlink.*set bind_addr"):
        load_config({"data-dir": "/data"}, [])
    config = load_config({"data-dir": "/data", "bind": "10.0.0.5"}, [])
    assert config.advertise_addr == "10.0.0.5"
