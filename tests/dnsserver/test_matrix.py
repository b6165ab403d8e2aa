"""Every kind of name against every query type. The interop tests repeat this through resolvers."""

import pytest
from dnslib import DNSRecord

from dnsserver import DnsConfig
from tests.dnsserver import matrix
from tests.dnsserver.fakes import Client, FakeDirectory, query


@pytest.mark.parametrize("name", matrix.NAMES)
def test_response_to_each_type_follows_the_rfcs(name: str) -> None:
    client = Client(matrix.directory())
    for type_ in matrix.QUERY_TYPES:
        for seen in client.ask(name, type_, edns=1232), client.ask(name, type_, is_tcp=True):
            matrix.check(name, type_, seen)
            aliases = [name for name, expected in matrix.NAMES.items() if expected.alias]
            assert not [line for line in seen.additional if line.partition(". ")[0] in aliases]


@pytest.mark.parametrize("name", ["both.service.consul", "own.service.consul"])
def test_srv_response_has_both_addresses_of_a_dual_stack_target(name: str) -> None:
    seen = Client(matrix.directory()).ask(name, "SRV")
    assert [line.split()[3] for line in seen.additional if " TXT " not in line] == ["A", "AAAA"]


def test_ipv4_addresses_of_all_srv_targets_precede_their_ipv6_addresses() -> None:
    directory = FakeDirectory()
    node = directory.add_node("n", "10.0.0.1", lan_ipv6="fd00::1")
    for port in (80, 81):
        directory.add_instance(node, "web", port)
    response = Client(directory).raw(query("web.service.consul", "SRV"))
    assert [one.rtype for one in DNSRecord.parse(response).ar] == [1, 1, 28, 28]


def test_cname_of_a_service_is_not_cacheable_because_it_would_hide_the_srv_records() -> None:
    client = Client(matrix.directory(), DnsConfig(service_ttl_s={"*": 30}))
    assert client.ask("db.service.consul").answer == [
        "db.service.consul. 0 IN CNAME n1.node.consul.",
        "n1.node.consul. 30 IN A 10.0.0.1",
    ]


def test_unknown_address_is_servfail_until_the_directory_is_ready() -> None:
    seen = Client(FakeDirectory(is_ready=False)).ask("99.0.0.10.in-addr.arpa", "PTR")
    assert (seen.rcode, seen.authority) == ("SERVFAIL", [])
