"""DNS responses from a `MemoryDirectory`."""

import pytest

from dnsserver import DnsConfigError, MemoryDirectory
from tests.dnsserver.fakes import Client


@pytest.fixture
def directory():
    directory = MemoryDirectory()
    directory.add_node("A", "10.0.0.1")
    directory.add_node("b", "10.0.0.2")
    directory.add_service("Web", node="A", port=80, tags=["V1"])
    directory.add_service("web", node="b", port=80)
    return directory


@pytest.fixture
def resolve(directory):
    client = Client(directory)

    def resolve(name, type_="A"):
        # Repeat the query, so that its response is cached.
        *_, seen = (client.ask(name, type_) for _ in range(3))
        return [line.split(maxsplit=4)[4] for line in seen.answer] or seen.rcode

    return resolve


def test_nodes_services_tags_and_addresses_resolve(resolve):
    assert resolve("a.node.consul") == ["10.0.0.1"]
    assert resolve("WEB.service.dc1.consul") == ["10.0.0.1", "10.0.0.2"]
    assert resolve("v1.web.service.consul") == ["10.0.0.1"]
    assert resolve("2.0.0.10.in-addr.arpa", "PTR") == ["b.node.dc1.svcmesh."]
    for name in ("c.node", "db.service", "v2.web.service", "web.query", "web.service.dc2"):
        assert resolve(f"{name}.consul") == "NXDOMAIN"


def test_each_change_applies_to_the_next_query(directory, resolve):
    assert resolve("web.service.consul") == ["10.0.0.1", "10.0.0.2"]
    directory.add_node("b", "10.0.0.3")
    assert resolve("web.service.consul") == ["10.0.0.1", "10.0.0.3"]
    directory.remove_node("B")
    assert resolve("web.service.consul", "SRV") == ["1 1 80 a.node.dc1.consul."]
    directory.add_service("web", node="a", port=81)
    assert len(resolve("web.service.consul", "SRV")) == 2
    directory.remove_service("WEB", node="a", port=80)
    assert resolve("web.service.consul", "SRV") == ["1 1 81 a.node.dc1.consul."]
    directory.remove_service("web", node="a")
    assert resolve("web.service.consul") == "NXDOMAIN"
    assert resolve("a.node.consul") == ["10.0.0.1"]
    directory.remove_node("A")
    assert resolve("a.node.consul") == "NXDOMAIN"


def test_unknown_name_fails_while_the_directory_is_not_ready(directory, resolve):
    directory.is_ready = False
    assert resolve("db.service.consul") == "SERVFAIL"
    assert resolve("a.node.consul") == ["10.0.0.1"]


@pytest.mark.parametrize(
    ("argument", "value"),
    [
        *[("name", "a.b"), ("node", "c"), ("port", "80"), ("port", 65536), ("port", -1)],
        *[("tags", "v1"), ("tags", [""]), ("tags", [1])],
    ],
)
def test_invalid_instance_is_rejected_and_not_added(directory, resolve, argument, value):
    with pytest.raises(DnsConfigError, match=f"^{argument}: "):
        directory.add_service(**{"name": "db", "node": "a", "port": 80, argument: value})
    assert resolve("db.service.consul") == "NXDOMAIN"


@pytest.mark.parametrize("address", ["10.0.0.1:80", None])
def test_node_needs_an_ip_address(directory, address):
    with pytest.raises(DnsConfigError, match=r"^address: "):
        directory.add_node("c", address)


def test_lowest_and_highest_port_are_accepted(directory):
    for port in (0, 65535):
        directory.add_service("db", node="a", port=port)
    assert [one.port for one in directory.service("db", None).instances()] == [0, 65535]


def test_direct_lookups_are_case_insensitive_and_cacheable(directory):
    assert directory.node("A").address == "10.0.0.1"
    pool = directory.service("WEB", "V1")
    assert (len(pool), pool.stamp.is_current) == (1, True)


def test_repeated_query_does_not_reach_the_directory(directory, resolve, monkeypatch):
    first = resolve("web.service.consul")
    monkeypatch.setattr(directory, "service", None)
    assert resolve("web.service.consul") == first
