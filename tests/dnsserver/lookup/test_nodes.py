"""Node, hex address and zone lookups. Responses are Consul's, unless an RFC forbids them."""

import pytest

from dnsserver import DnsConfig, ServerAnswer
from tests.dnsserver.fakes import Client, FakeDirectory, decode, query, soa


@pytest.fixture
def directory() -> FakeDirectory:
    directory = FakeDirectory(server_list=[ServerAnswer("N1", "127.0.0.70")])
    directory.add_node("confdnode", "10.20.1.1", {"key": "value", "rfc1035-raw": "just text"})
    directory.add_node("confdnode6", "2001:db8::6")
    directory.add_node("dot.ted", "10.0.0.40")
    return directory


@pytest.fixture
def client(directory: FakeDirectory) -> Client:
    return Client(directory)


META = [
    'confdnode.node.svcmesh. 0 IN TXT "just text"',
    'confdnode.node.svcmesh. 0 IN TXT "key=value"',
]


def test_a_query_returns_address_with_metadata_in_additional(client: Client) -> None:
    seen = client.ask("confdnode.node.svcmesh")
    assert (seen.rcode, seen.flags) == ("NOERROR", "qr aa rd")
    assert seen.answer == ["confdnode.node.svcmesh. 0 IN A 10.20.1.1"]
    assert (seen.authority, seen.additional) == ([], META)


def test_txt_returns_metadata_and_any_adds_the_address(client: Client) -> None:
    assert client.ask("confdnode.node.svcmesh", "TXT").answer == META
    assert client.ask("confdnode.node.svcmesh", "ANY").answer == [
        "confdnode.node.svcmesh. 0 IN A 10.20.1.1",
        *META,
    ]


@pytest.mark.parametrize(
    "name", ["nope.node", "x.confdnode.node", "confdnode.node.nowhere", "a.node.b.c"]
)
def test_unknown_node_is_nxdomain(client: Client, name: str) -> None:
    seen = client.ask(f"{name}.svcmesh")
    above = name.partition(".")[2]
    assert (seen.rcode, seen.authority) == ("NXDOMAIN", [soa("svcmesh", f"{above}.svcmesh")])


@pytest.mark.parametrize("name", ["CONFDNODE.NODE.svcmesh", "confdnode.node.dc1.consul"])
def test_node_resolves_in_any_case_and_with_datacenter_or_alt_domain(
    client: Client, name: str
) -> None:
    assert client.ask(name).answer == [f"{name}. 0 IN A 10.20.1.1"]


def test_a_node_name_may_contain_dots(client: Client) -> None:
    assert client.ask("dot.ted.node.svcmesh").answer == ["dot.ted.node.svcmesh. 0 IN A 10.0.0.40"]


def test_additional_metadata_can_be_turned_off(directory: FakeDirectory) -> None:
    client = Client(directory, DnsConfig(enable_additional_node_meta_txt=False))
    assert client.ask("confdnode.node.svcmesh").additional == []
    assert client.ask("confdnode.node.svcmesh", "TXT").answer == META


@pytest.mark.parametrize(
    ("key", "value", "text"),
    [
        ("eq=x", "q", "eq`=x=q"),
        ("b", "`", "b=``"),
        ("trail ", "t", "trail` =t"),
        ("  lead", "l", "` ` lead=l"),
        ("in er", "a=b", "in er=a=b"),
        ("empty", "", "empty="),
        ("RFC1035-up", "u`", "u`"),
        ("rfc1035-", "bare", "bare"),
    ],
)
def test_metadata_is_escaped_per_rfc_1464(key: str, value: str, text: str) -> None:
    directory = FakeDirectory()
    directory.add_node("n", "10.0.0.1", {key: value})
    response = Client(directory).raw(query("n.node.svcmesh", "TXT"))
    assert response is not None
    assert response.endswith(bytes((len(text),)) + text.encode())


def test_metadata_over_255_bytes_becomes_several_strings() -> None:
    directory = FakeDirectory()
    directory.add_node("n", "10.0.0.1", {"long": "x" * 300})
    response = Client(directory).raw(query("n.node.svcmesh", "TXT"))
    assert response is not None
    assert response.endswith(b"\xfflong=" + b"x" * 250 + b"\x32" + b"x" * 50)


def test_hex_name_returns_its_address(client: Client) -> None:
    for name in ("0a140263.addr.svcmesh", "0A140263.ADDR.dc1.consul", "0a140263.addr.x.y.svcmesh"):
        assert client.ask(name).answer == [f"{name}. 0 IN A 10.20.2.99"]
    name = "20010db8000000000000000000000001.addr.svcmesh"
    assert client.ask(name, "AAAA").answer == [f"{name}. 0 IN AAAA 2001:db8::1"]


@pytest.mark.parametrize("label", ["0a14", "0a14026", "20010db800000000000000000000001"])
def test_hex_name_of_wrong_length_is_nodata(client: Client, label: str) -> None:
    seen = client.ask(f"{label}.addr.svcmesh")
    assert (seen.rcode, seen.answer, len(seen.authority)) == ("NOERROR", [], 1)


@pytest.mark.parametrize(
    "label", ["zz140263", "0a1402633", "x.0a140263", "0a 40263", "2001:db8::0000000000000000000001"]
)
def test_invalid_hex_name_is_nxdomain(client: Client, label: str) -> None:
    assert client.ask(f"{label}.addr.svcmesh").rcode == "NXDOMAIN"


@pytest.mark.parametrize("domain", ["svcmesh", "consul"])
def test_soa_and_ns_queries_return_the_zones_records(client: Client, domain: str) -> None:
    nameserver = f"{domain}. 0 IN NS n1.node.dc1.{domain}."
    glue = f"n1.node.dc1.{domain}. 0 IN A 127.0.0.70"
    seen = client.ask(domain, "SOA")
    assert (seen.rcode, seen.flags) == ("NOERROR", "qr aa rd")
    assert (seen.answer, seen.authority, seen.additional) == ([soa(domain)], [nameserver], [glue])
    seen = client.ask(domain, "NS")
    assert (seen.answer, seen.authority, seen.additional) == ([nameserver], [], [glue])


def test_ns_lists_at_most_three_servers_by_valid_hostnames() -> None:
    directory = FakeDirectory()
    directory.server_list = [ServerAnswer(f"s{n}", f"2001:db8::{n}") for n in range(5)]
    assert len(Client(directory).ask("svcmesh", "NS").answer) == 3
    directory.server_list = [ServerAnswer(name, "10.0.0.1") for name in ("a.b", "c_d")]
    directory.server_list.append(ServerAnswer("named", "host.example"))
    assert Client(directory).ask("svcmesh", "NS").answer == [
        "svcmesh. 0 IN NS 0a000001.addr.dc1.svcmesh.",
        "svcmesh. 0 IN NS a.b.node.dc1.svcmesh.",
        "svcmesh. 0 IN NS host.example.",
    ]


@pytest.mark.parametrize(
    "name", ["www.example.com", "", "svcmeshx", "foo.xsvcmesh", "consul.com", "web.service"]
)
def test_out_of_zone_name_is_refused_without_aa(client: Client, name: str) -> None:
    seen = client.ask(name, "A", edns=1232)
    assert (seen.rcode, seen.flags, seen.opt) == ("REFUSED", "qr rd", (1232, 0, b""))
    assert len(seen.question) == 1


@pytest.mark.parametrize("type_", ["AXFR", "IXFR"])
def test_a_zone_transfer_is_not_implemented(client: Client, type_: str) -> None:
    seen = client.ask("svcmesh", type_, is_tcp=True)
    assert (seen.rcode, seen.flags, seen.answer) == ("NOTIMP", "qr aa rd", [])


def test_one_domain_may_be_inside_the_other() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n1", "10.0.0.1"), "web", 80)
    config = DnsConfig(
        domain="example.com", alt_domain="mesh.Example.COM.", extra_domains=("a.mesh.example.com",)
    )
    client = Client(directory, config)
    for domain in ("a.mesh.example.com", "mesh.example.com", "example.com"):
        assert client.ask(f"web.service.{domain}", "SRV").answer == [
            f"web.service.{domain}. 0 IN SRV 1 1 80 n1.node.dc1.{domain}."
        ]


def test_empty_alt_domain_serves_only_the_primary_domain(
    directory: FakeDirectory,
) -> None:
    client = Client(directory, DnsConfig(alt_domain=""))
    assert client.ask("confdnode.node.consul").rcode == "REFUSED"
    assert client.ask("confdnode.node.svcmesh").rcode == "NOERROR"


@pytest.mark.parametrize("name", ["confdnode.node.svcmesh", "x.service.svcmesh"])
def test_classes_other_than_in_and_any_are_refused(client: Client, name: str) -> None:
    for class_ in (0, 1, 3, 255):
        seen = decode(client.raw(query(name, class_=class_)))
        assert (seen.rcode == "REFUSED") == (class_ in (0, 3))
        assert seen.question == [f"{name}. {class_} 1"]
