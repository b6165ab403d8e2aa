"""The addresses and the port that DNS returns for an instance, locally and to other datacenters."""

import pytest

from dnsserver import ServiceAnswer
from svcmesh.catalog.records import NamedPort, NodeRecord, ServiceRecord, TaggedAddress
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.catalog.view.answers import at_port, instance_answer
from tests.svcmesh.api.fakes import FakeAgent, config


def answer(address: str, tagged: dict[str, str], *, prefers_wan: bool) -> ServiceAnswer:
    """Return the data of an instance on port 80, whose tagged addresses have no port."""
    agent, owner = FakeAgent(config()), ExternalNode("a")
    addresses = {tag: TaggedAddress(one, 0) for tag, one in tagged.items()}
    agent.change(owner, NodeRecord("a", "10.0.0.9", "dc1"))
    agent.change(
        owner, ServiceRecord("w", "web", (), 80, address=address, tagged_addresses=addresses)
    )
    return instance_answer(agent.view.service("web")[0], prefers_wan=prefers_wan)


@pytest.mark.parametrize("prefers_wan", [False, True])
async def test_instance_without_wan_addresses_has_its_lan_addresses(prefers_wan: bool) -> None:
    tagged = {"lan_ipv4": "10.0.0.1", "lan_ipv6": "fd00::1"}
    found = answer("fd00::1", tagged, prefers_wan=prefers_wan)
    assert (found.lan_ipv4, found.lan_ipv6, found.port) == ("10.0.0.1", "fd00::1", 80)


@pytest.mark.parametrize(
    ("tagged", "expected"),
    [
        ({"wan_ipv6": "2001:db8::1"}, ("fd00::1", "", "2001:db8::1")),
        ({"wan": "2001:db8::1", "wan_ipv4": "192.0.2.1"}, ("2001:db8::1", "192.0.2.1", "")),
        ({"wan": "192.0.2.1", "wan_ipv6": "fd00::1"}, ("192.0.2.1", "", "")),
    ],
)
async def test_other_datacenters_get_the_wan_addresses_of_an_ipv6_instance_with_its_own_port(
    tagged: dict[str, str], expected: tuple[str, str, str]
) -> None:
    found = answer("fd00::1", tagged, prefers_wan=True)
    assert (found.address, found.lan_ipv4, found.lan_ipv6, found.port) == (*expected, 80)


@pytest.mark.parametrize(("name", "expected"), [(None, 443), ("http", 443), ("admin", 90)])
async def test_wan_port_replaces_only_the_default_port(name: str | None, expected: int) -> None:
    agent, owner = FakeAgent(config()), ExternalNode("a")
    ports = NamedPort("http", 80, True), NamedPort("admin", 90, False)
    tagged = {"wan": TaggedAddress("192.0.2.1", 443)}
    agent.change(owner, NodeRecord("a", "10.0.0.9", "dc1"))
    agent.change(owner, ServiceRecord("w", "web", (), 80, ports=ports, tagged_addresses=tagged))
    (row,) = agent.view.service("web")
    assert at_port(instance_answer(row, prefers_wan=True), row, name).port == expected
