"""Detecting that the host's address no longer matches the advertise address."""

import asyncio
from functools import partial
from pathlib import Path

import pytest

from svcmesh.agent.host import address_change
from svcmesh.agent.host.address_change import AddressMonitor, new_address
from svcmesh.config import AgentConfig, load_config
from svcmesh.config.interfaces import InterfaceAddress
from tests.support.patience import until
from tests.support.task_limit import at_task_limit
from tests.svcmesh.config.hosts import on_interface

LOOPBACK = on_interface("lo", "127.0.0.1/8", "loopback")


def started(*here: InterfaceAddress, hcl: str = "", file: Path | None = None) -> AgentConfig:
    return load_config(
        {"data-dir": "/d", "hcl": hcl},
        [] if file is None else [file],
        addresses_of_host=lambda: list(here),
        host_name=lambda: "h",
    )


@pytest.mark.parametrize("before", [[], [on_interface("eth0", "10.0.0.2/24")]])
def test_late_or_changed_address_is_detected(before: list[InterfaceAddress]) -> None:
    config = started(LOOPBACK, *before)
    now = [LOOPBACK, on_interface("eth0", "10.0.0.3/24")]
    assert new_address(config, addresses_of_host=lambda: now) == "10.0.0.3"


@pytest.mark.parametrize(
    ("hcl", "now"),
    [
        ("", ["10.0.0.2/24", "10.0.0.3/24"]),  # A second address was added.
        ("", []),  # The network is down.
        ("", ["10.0.0.3/24", "10.0.1.3/24"]),  # The new address is ambiguous.
        ('bind_addr = "10.0.0.2"', ["10.0.0.3/24"]),
        ('advertise_addr = "192.0.2.1"', ["10.0.0.3/24"]),  # Behind NAT.
        ('bind_addr = "127.0.0.2"', ["10.0.0.2/24"]),
    ],
)
def test_address_is_kept_without_a_clear_replacement(hcl: str, now: list[str]) -> None:
    config = started(LOOPBACK, on_interface("eth0", "10.0.0.2/24"), hcl=hcl)
    addresses = [LOOPBACK, *(on_interface("eth0", one) for one in now)]
    assert new_address(config, addresses_of_host=lambda: addresses) == ""


def test_address_change_is_ignored_if_the_configuration_was_edited(tmp_path: Path) -> None:
    file = tmp_path / "a.hcl"
    file.write_text("server = false")
    config = started(on_interface("eth0", "10.0.0.2/24"), file=file)
    file.write_text("server = true")
    now = [on_interface("eth0", "10.0.0.3/24")]
    assert new_address(config, addresses_of_host=lambda: now) == ""


@pytest.mark.parametrize(
    ("name", "is_default", "expected"),
    [("docker0", False, ""), ("wlan0", True, "10.1.0.1"), ("eth0", False, "10.1.0.1")],
)
def test_lost_uplink_address_is_not_replaced_by_a_local_bridge(
    name: str, is_default: bool, expected: str
) -> None:
    uplink = on_interface("eth0", "10.0.0.2/24", is_default=True)
    now = [on_interface(name, "10.1.0.1/16", is_default=is_default)]
    assert new_address(started(uplink), [uplink], addresses_of_host=lambda: now) == expected


def test_changed_wan_address_is_detected() -> None:
    lan = on_interface("eth0", "10.0.0.2/24")
    hcl = 'advertise_addr = "10.0.0.2"\nadvertise_addr_wan = "{{ GetInterfaceIP \\"eth1\\" }}"'
    config = started(lan, on_interface("eth1", "10.1.0.2/24"), hcl=hcl)
    now = [lan, on_interface("eth1", "10.1.0.3/24")]
    assert new_address(config, addresses_of_host=lambda: now) == "10.1.0.3"


async def test_detected_address_is_polled_until_it_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    results = ["", "10.0.0.3"]
    monkeypatch.setattr(address_change, "POLL_S", 0.01)
    monkeypatch.setattr(address_change, "new_address", lambda *_: results.pop(0))
    config = started(LOOPBACK)
    await asyncio.wait_for(AddressMonitor(lambda: config).wait_for_change(), 30)
    assert results == []


def test_lost_address_is_reported_unless_it_is_behind_nat(monkeypatch: pytest.MonkeyPatch) -> None:
    here = {"10.0.0.2"}
    monkeypatch.setattr(address_change, "is_local_address", here.__contains__)
    config = started(hcl='bind_addr = "10.0.0.2"\nadvertise_addr_wan = "192.0.2.1"')
    monitor = AddressMonitor(lambda: config)
    assert monitor.failures() == {}
    here.clear()
    assert "no longer has the address 10.0.0.2. " in monitor.failures()["advertise_addr"]


@pytest.mark.parametrize(
    ("setting", "network"),
    [
        ("advertise_addr_ipv4 = %s", "10.1.0."),
        ("advertise_addr_ipv6 = %s", "fd00::"),
        ("advertise_addr_wan_ipv4 = %s", "10.1.0."),
        ("advertise_addr_wan_ipv6 = %s", "fd00::"),
        ("docker { address = %s }", "10.1.0."),
    ],
)
async def test_every_templated_address_follows_the_host(monkeypatch, caplog, setting, network):
    lan = on_interface("eth0", "10.0.0.2/24")
    hcl = 'bind_addr = "10.0.0.2"\n' + setting % '"{{ GetInterfaceIP `eth1` }}"'
    config = started(lan, on_interface("eth1", f"{network}2/24"), hcl=hcl)
    assert new_address(config, addresses_of_host=lambda: [lan]) == ""

    now = [lan, on_interface("eth1", f"{network}3/24")]
    monkeypatch.setattr(address_change, "host_addresses", list)
    monkeypatch.setattr(address_change, "POLL_S", 0.01)
    monkeypatch.setattr(
        address_change, "new_address", partial(new_address, addresses_of_host=lambda: now)
    )
    await asyncio.wait_for(AddressMonitor(lambda: config).wait_for_change(), 30)
    assert f"host address changed to {network}3" in caplog.text


def test_lost_ipv6_address_is_reported_but_a_floating_tagged_address_is_not(monkeypatch) -> None:
    here = {"10.0.0.2", "10.0.0.9", "fd00::2"}
    monkeypatch.setattr(address_change, "is_local_address", here.__contains__)
    hcl = 'bind_addr = "10.0.0.2" advertise_addr_ipv6 = "fd00::2"\n'
    config = started(hcl=hcl + 'tagged_addresses { virtual = "10.0.0.9" }')
    monitor = AddressMonitor(lambda: config)
    here -= {"10.0.0.9", "fd00::2"}
    assert "no longer has the address fd00::2. " in monitor.failures()["advertise_addr"]


async def test_monitor_continues_after_no_thread_could_start(monkeypatch):
    monkeypatch.setattr(address_change, "POLL_S", 0.01)
    monkeypatch.setattr(address_change, "new_address", lambda *_: "10.0.0.3")
    config = started(LOOPBACK)
    with at_task_limit() as start:
        waiting = asyncio.create_task(AddressMonitor(lambda: config).wait_for_change())
        await until(lambda: start.call_count > 2 or waiting.done())
    assert not waiting.done()
    await waiting
