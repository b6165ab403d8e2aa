"""Hostname addresses and CNAMEs. Responses are Consul 1.8.7's, unless an RFC forbids them."""

from itertools import pairwise
from random import Random

from dnsserver import DnsConfig, DnsCounters, Responder
from tests.dnsserver.fakes import Client, FakeDirectory, query, soa


def test_service_hostname_is_a_cname_for_every_type() -> None:
    directory = FakeDirectory()
    node = directory.add_node("confdc1", "10.20.5.1")
    directory.add_instance(node, "confdc", 5432, address="db.example.com")
    client = Client(directory)
    for type_ in ("A", "AAAA", "ANY", "CNAME", "MX"):
        seen = client.ask("confdc.service.svcmesh", type_)
        assert seen.answer == ["confdc.service.svcmesh. 0 IN CNAME db.example.com."]
        assert (seen.authority, seen.additional) == ([], [])
    seen = client.ask("confdc.service.svcmesh", "SRV")
    assert seen.answer == ["confdc.service.svcmesh. 0 IN SRV 1 1 5432 db.example.com."]
    assert seen.additional == []


def test_node_hostname_is_a_cname() -> None:
    directory = FakeDirectory()
    node = directory.add_node("hostn", "host.example.org", {"a": "b"})
    directory.add_instance(node, "hn", 80)
    client = Client(directory)
    seen = client.ask("hostn.node.svcmesh", "AAAA")
    assert seen.answer == ["hostn.node.svcmesh. 0 IN CNAME host.example.org."]
    assert seen.additional == []
    seen = client.ask("hn.service.svcmesh", "SRV")
    assert seen.answer == ["hn.service.svcmesh. 0 IN SRV 1 1 80 host.example.org."]
    assert seen.additional == []


def test_ip_addresses_take_precedence_over_hostnames() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("m1", "10.0.0.55"), "mix", 1, address="e.example.com")
    directory.add_instance(directory.add_node("m2", "10.0.0.56"), "mix", 2)
    client = Client(directory)
    assert client.ask("mix.service.svcmesh").answer == ["mix.service.svcmesh. 0 IN A 10.0.0.56"]
    assert client.ask("mix.service.svcmesh", "AAAA").answer == []


def test_only_one_of_several_hostnames_is_returned() -> None:
    directory = FakeDirectory()
    for number in range(6):
        node = directory.add_node(f"n{number}", "10.0.0.1")
        directory.add_instance(node, "hosts", 1, address=f"e{number}.example.com")
    assert len(Client(directory).ask("hosts.service.svcmesh", edns=1232).answer) == 1


def test_in_zone_cname_includes_target_addresses() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n1", "10.0.0.1"), "web", 80)
    node = directory.add_node("h", "10.0.0.50")
    directory.add_instance(node, "hc", 1, address="web.service.svcmesh")
    directory.add_instance(node, "hd", 1, address="n1.node.consul")
    client = Client(directory)
    assert client.ask("hc.service.svcmesh").answer == [
        "hc.service.svcmesh. 0 IN CNAME web.service.svcmesh.",
        "web.service.svcmesh. 0 IN A 10.0.0.1",
    ]
    seen = client.ask("hd.service.svcmesh", "SRV")
    assert seen.answer == ["hd.service.svcmesh. 0 IN SRV 1 1 1 n1.node.consul."]
    assert seen.additional == ["n1.node.consul. 0 IN A 10.0.0.1"]


def test_cname_to_large_service_has_the_same_answer_limit() -> None:
    directory = FakeDirectory()
    directory.add_many("many", 40)
    node = directory.add_node("al1", "10.0.3.1")
    directory.add_instance(node, "almany", 1, address="many.service.svcmesh")
    client = Client(directory, DnsConfig(enable_truncate=True))
    small, whole = (client.ask("almany.service.svcmesh", is_tcp=tcp) for tcp in (False, True))
    assert (len(small.answer), small.flags) == (1 + 3, "qr aa tc rd")
    assert (len(whole.answer), whole.flags) == (1 + 40, "qr aa rd")


def test_cname_loop_terminates() -> None:
    directory = FakeDirectory()
    node = directory.add_node("loop", "10.0.0.52")
    directory.add_instance(node, "lp", 1, address="lp2.service.svcmesh")
    directory.add_instance(node, "lp2", 1, address="lp.service.svcmesh")
    seen = Client(directory).ask("lp.service.svcmesh", "SRV")
    assert seen.answer == ["lp.service.svcmesh. 0 IN SRV 1 1 1 lp2.service.svcmesh."]
    assert seen.additional == [
        "lp.service.svcmesh. 0 IN CNAME lp2.service.svcmesh.",
        "lp2.service.svcmesh. 0 IN CNAME lp.service.svcmesh.",
    ]


def test_self_referencing_instance_uses_its_node_address() -> None:
    directory = FakeDirectory()
    node = directory.add_node("selfc", "10.0.0.54")
    directory.add_instance(node, "selfc", 1, address="selfc.service.svcmesh")
    client = Client(directory)
    assert client.ask("SELFC.service.svcmesh").answer == ["SELFC.service.svcmesh. 0 IN A 10.0.0.54"]
    assert client.ask("selfc.service.svcmesh", "SRV").answer == [
        "selfc.service.svcmesh. 0 IN SRV 1 1 1 selfc.node.dc1.svcmesh."
    ]
    assert client.ask("selfc.service.svcmesh", "AAAA").authority == [
        soa("svcmesh", "selfc.service.svcmesh")
    ]


def test_invalid_ip_address_is_omitted() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("zone", "fe80::1%lo"), "zn", 1)
    directory.add_instance(directory.add_node("badip", "10.0.0.300"), "bi", 1)
    client = Client(directory)
    assert client.ask("zn.service.svcmesh").answer == []
    assert client.ask("bi.service.svcmesh").answer == []


def test_invalid_hostname_is_omitted() -> None:
    directory = FakeDirectory()
    node = directory.add_node("n", "10.0.0.1")
    directory.add_instance(node, "web", 1, address="x" * 64 + ".example.com")
    client = Client(directory)
    for type_ in ("A", "SRV"):
        seen = client.ask("web.service.svcmesh", type_)
        assert (seen.rcode, seen.answer) == ("NOERROR", [])
        assert seen.authority == [soa("svcmesh", "web.service.svcmesh")]


def chain(length: int) -> FakeDirectory:
    """Return a directory with a CNAME chain from `s0` to a service with four addresses."""
    directory = FakeDirectory()
    node = directory.add_node("n", "10.0.0.1")
    for number in range(length):
        to = f"s{number + 1}.service.svcmesh"
        directory.add_instance(node, f"s{number}", 1, address=to)
    for number in range(4):
        directory.add_instance(node, f"s{length}", 1, address=f"10.0.0.{number + 1}")
    return directory


def test_answer_limit_does_not_count_cnames() -> None:
    seen = Client(chain(3)).ask("s0.service.svcmesh")
    assert [" CNAME " in record for record in seen.answer].count(True) == 3
    assert [" A " in record for record in seen.answer].count(True) == 3


def test_oversized_cname_chain_always_sets_tc() -> None:
    directory = FakeDirectory()
    node = directory.add_node("n", "10.0.0.1")
    names = [f"{letter * 60}.service.svcmesh" for letter in "abcdefgh"]
    for name, to in pairwise(names):
        directory.add_instance(node, name.partition(".")[0], 1, address=to)
    directory.add_instance(node, "h" * 60, 1)
    client = Client(directory)
    assert "tc" in client.ask(names[0]).flags
    assert client.ask(names[0], edns=1232).answer[-1].endswith(" A 10.0.0.1")


def test_cname_without_recursors_is_reported_if_the_client_asked_for_recursion() -> None:
    directory, hosts = FakeDirectory(), list[bytes]()
    directory.add_node("db", "db.example")
    responder = Responder(directory, DnsConfig(), DnsCounters(), Random(1), None, hosts.append)
    for flags in (0x0000, 0x0100):
        assert isinstance(responder.respond_udp(query("db.node.consul", flags=flags), 0.0), bytes)
    assert hosts == [b"\2db\7example\0"]
