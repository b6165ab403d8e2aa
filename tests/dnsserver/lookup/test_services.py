"""Service lookups. Responses are Consul 1.8.7's, unless an RFC forbids them."""

import pytest

from dnsserver import DnsConfig, NodeAnswer, ServiceAnswer, ServicePool, SoaConfig
from dnsserver.directory.service_records import target_encoding
from dnsserver.names import CONNECT
from dnsserver.zones import Zone
from tests.dnsserver.fakes import Client, FakeDirectory, decode, query, soa


@pytest.fixture
def directory() -> FakeDirectory:
    directory = FakeDirectory()
    first = directory.add_node("confdn1", "10.20.0.1")
    second = directory.add_node("confdn2", "10.20.0.2")
    directory.add_instance(first, "confds", 8080, tags=("prod", "v1"))
    directory.add_instance(second, "confds", 8081, tags=("dev", "a.b"), address="10.20.9.2")
    return directory


@pytest.fixture
def client(directory: FakeDirectory) -> Client:
    return Client(directory)


BOTH = [
    "confds.service.svcmesh. 0 IN A 10.20.0.1",
    "confds.service.svcmesh. 0 IN A 10.20.9.2",
]


def renamed(lines: list[str], name: str) -> list[str]:
    return [line.replace("confds.service.svcmesh.", name) for line in lines]


def test_a_query_returns_service_address_or_node_address(client: Client) -> None:
    seen = client.ask("confds.service.svcmesh")
    assert (seen.rcode, seen.flags) == ("NOERROR", "qr aa rd")
    assert (seen.answer, seen.authority, seen.additional) == (BOTH, [], [])
    assert seen.opt is None


def test_any_returns_addresses(client: Client) -> None:
    assert client.ask("confds.service.svcmesh", "ANY").answer == BOTH


@pytest.mark.parametrize(
    "name",
    [
        "confds.service.dc1.svcmesh",
        "confds.service.consul",
        "confds.service.dc1.consul",
        "_confds._tcp.service.svcmesh",
        "ConfDS.Service.SVCMESH",
    ],
)
def test_a_service_is_found_under_each_of_its_names(client: Client, name: str) -> None:
    assert client.ask(name).answer == renamed(BOTH, f"{name}.")


def test_srv_points_to_node_names_or_hex_names_with_their_addresses(client: Client) -> None:
    seen = client.ask("confds.service.svcmesh", "SRV")
    assert seen.answer == [
        "confds.service.svcmesh. 0 IN SRV 1 1 8080 confdn1.node.dc1.svcmesh.",
        "confds.service.svcmesh. 0 IN SRV 1 1 8081 0a140902.addr.dc1.svcmesh.",
    ]
    assert seen.additional == [
        "0a140902.addr.dc1.svcmesh. 0 IN A 10.20.9.2",
        "confdn1.node.dc1.svcmesh. 0 IN A 10.20.0.1",
    ]


def test_srv_targets_use_the_queried_domain(client: Client) -> None:
    seen = client.ask("dev.confds.service.consul", "SRV")
    assert seen.answer == ["dev.confds.service.consul. 0 IN SRV 1 1 8081 0a140902.addr.dc1.consul."]
    assert seen.additional == ["0a140902.addr.dc1.consul. 0 IN A 10.20.9.2"]


@pytest.mark.parametrize(
    "name", ["_confds._prod.service.svcmesh", "_confds._prod.svcmesh", "_confds._prod.dc1.consul"]
)
def test_rfc_2782_names_select_a_tag_and_may_omit_service_label(client: Client, name: str) -> None:
    domain = name.rsplit(".", 1)[1]
    assert client.ask(name, "SRV").answer == [
        f"{name}. 0 IN SRV 1 1 8080 confdn1.node.dc1.{domain}."
    ]


def test_tag_with_a_dot_spans_two_labels(client: Client) -> None:
    assert client.ask("a.b.confds.service.svcmesh").answer == [
        "a.b.confds.service.svcmesh. 0 IN A 10.20.9.2"
    ]


@pytest.mark.parametrize("type_", ["AAAA", "MX", "TXT"])
def test_type_without_records_is_nodata_with_soa(client: Client, type_: str) -> None:
    seen = client.ask("confds.service.svcmesh", type_)
    assert (seen.rcode, seen.answer) == ("NOERROR", [])
    # The SOA owner is the query name, so it is inside any zone that a resolver forwards.
    assert seen.authority == [soa("svcmesh", "confds.service.svcmesh")]


@pytest.mark.parametrize(
    "name",
    [
        "conf-nope.service",
        "nope.confds.service",
        "prod.v1.confds.service",
        "confds.service.nowhere",
        "confds.service.a.b",
        "_confds._udp.service",
        "foo",
        "name.query",
        "name.query.dc1",
        "confds.ingress",
    ],
)
@pytest.mark.parametrize("domain", ["svcmesh", "consul"])
def test_unknown_name_is_nxdomain_with_parent_soa(client: Client, name: str, domain: str) -> None:
    seen = client.ask(f"{name}.{domain}")
    assert (seen.rcode, seen.flags, seen.answer) == ("NXDOMAIN", "qr aa rd", [])
    assert seen.authority == [soa(domain, f"{name}.{domain}".partition(".")[2])]


def test_connect_name_of_non_mesh_service_is_nxdomain(client: Client) -> None:
    seen = client.ask("confds.connect.svcmesh")
    assert (seen.rcode, seen.answer, seen.authority) == (
        "NXDOMAIN",
        [],
        [soa("svcmesh", "svcmesh")],
    )


@pytest.mark.parametrize(
    "name",
    [
        "service", "node", "addr", "query", "dc1", "service.dc1", "node.dc1", "dc", "dc1.dc",
        "service.dc1.dc", "_tcp.service", "_tcp.service.dc1", "_tcp", "_tcp.dc1",
    ],
)  # fmt: skip
def test_empty_non_terminals_have_only_an_soa_record(client: Client, name: str) -> None:
    own_soa = [soa("svcmesh", f"{name}.svcmesh")]
    for type_ in ("A", "NS", "SOA", "ANY"):
        seen = client.ask(f"{name}.svcmesh", type_)
        assert (seen.rcode, seen.flags) == ("NOERROR", "qr aa rd")
        expected = (own_soa, []) if type_ in ("SOA", "ANY") else ([], own_soa)
        assert (seen.answer, seen.authority) == expected


@pytest.mark.parametrize("name", ["service.svcmesh", "web.service.svcmesh"])
def test_soa_serial_of_an_existing_name_rises_with_the_time(name):
    directory = FakeDirectory()
    directory.add_many("web", 1)
    client = Client(directory)
    for now_utc in 1000, 1001:
        [line] = decode(client.responder.respond_udp(query(name, "SOA"), now_utc)).answer
        assert line.split()[6] == str(now_utc)


def test_service_without_healthy_instances_is_nxdomain(
    directory: FakeDirectory, client: Client
) -> None:
    directory.unhealthy_services.add("confds")
    seen = client.ask("confds.service.svcmesh", "SRV")
    assert (seen.rcode, seen.authority) == ("NXDOMAIN", [soa("svcmesh", "service.svcmesh")])


@pytest.mark.parametrize("name", ["nope.service", "x.node", "confds.service.dc9", "q.query"])
def test_an_unknown_name_is_servfail_without_soa_until_the_directory_is_ready(
    directory: FakeDirectory, client: Client, name: str
) -> None:
    directory.is_ready = False
    seen = client.ask(f"{name}.svcmesh")
    assert (seen.rcode, seen.answer, seen.authority) == ("SERVFAIL", [], [])


def test_a_known_name_is_answered_before_the_directory_is_ready(
    directory: FakeDirectory, client: Client
) -> None:
    directory.is_ready = False
    assert client.ask("confds.service.svcmesh").answer == BOTH


def test_srv_records_carry_instance_weights() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("h1", "10.0.0.1"), "web", 81, weight=65535)
    directory.add_instance(directory.add_node("h2", "10.0.0.2"), "web", 82, weight=0)
    assert Client(directory).ask("web.service.svcmesh", "SRV").answer == [
        "web.service.svcmesh. 0 IN SRV 1 0 82 h2.node.dc1.svcmesh.",
        "web.service.svcmesh. 0 IN SRV 1 65535 81 h1.node.dc1.svcmesh.",
    ]


def test_two_instances_on_one_node_are_one_address_and_two_targets() -> None:
    directory = FakeDirectory()
    node = directory.add_node("n1", "10.0.0.1", {"k": "v"})
    directory.add_instance(node, "web", 80)
    directory.add_instance(node, "web", 81)
    client = Client(directory)
    assert client.ask("web.service.svcmesh").answer == ["web.service.svcmesh. 0 IN A 10.0.0.1"]
    seen = client.ask("web.service.svcmesh", "SRV")
    assert seen.answer == [
        "web.service.svcmesh. 0 IN SRV 1 1 80 n1.node.dc1.svcmesh.",
        "web.service.svcmesh. 0 IN SRV 1 1 81 n1.node.dc1.svcmesh.",
    ]
    assert seen.additional == [
        "n1.node.dc1.svcmesh. 0 IN A 10.0.0.1",
        "n1.node.dc1.svcmesh. 0 IN A 10.0.0.1",
        'n1.node.dc1.svcmesh. 0 IN TXT "k=v"',
    ]


def test_node_metadata_can_be_omitted_from_srv_responses() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n1", "10.0.0.1", {"k": "v"}), "web", 80)
    client = Client(directory, DnsConfig(enable_additional_node_meta_txt=False))
    assert client.ask("web.service.svcmesh", "SRV").additional == [
        "n1.node.dc1.svcmesh. 0 IN A 10.0.0.1"
    ]


def test_overlong_node_name_falls_back_to_hex_target() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("L" * 64, "10.0.0.44"), "web", 89)
    assert Client(directory).ask("web.service.svcmesh", "SRV").answer == [
        "web.service.svcmesh. 0 IN SRV 1 1 89 0a00002c.addr.dc1.svcmesh."
    ]


def test_tagged_addresses_are_preferred_in_their_family() -> None:
    directory = FakeDirectory()
    node = directory.add_node("t", "10.0.0.20", lan_ipv4="10.0.0.21", lan_ipv6="2001:db8::21")
    directory.add_instance(node, "tg", 84)
    directory.add_instance(
        directory.add_node("u", "10.0.0.30"),
        "tg2",
        85,
        address="10.0.1.30",
        lan_ipv4="10.0.1.31",
        lan_ipv6="2001:db8::31",
    )
    client = Client(directory)
    assert client.ask("tg.service.svcmesh").answer == ["tg.service.svcmesh. 0 IN A 10.0.0.21"]
    assert client.ask("tg2.service.svcmesh", "AAAA").answer == [
        "tg2.service.svcmesh. 0 IN AAAA 2001:db8::31"
    ]
    assert client.ask("tg.service.svcmesh", "SRV").additional == [
        "t.node.dc1.svcmesh. 0 IN A 10.0.0.21",
        "t.node.dc1.svcmesh. 0 IN AAAA 2001:db8::21",
    ]


def test_an_ipv4_mapped_address_is_ipv4() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("m", "::ffff:10.0.0.63"), "v46", 1)
    client = Client(directory)
    assert client.ask("v46.service.svcmesh").answer == ["v46.service.svcmesh. 0 IN A 10.0.0.63"]
    assert client.ask("v46.service.svcmesh", "AAAA").answer == []


def test_connect_lookup_has_the_ttl_of_its_service() -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n1", "10.0.0.1"), f"{CONNECT}web", 80)
    client = Client(directory, DnsConfig(service_ttl_s={"*": 11, "web": 13}))
    assert client.ask("web.connect.svcmesh").answer == ["web.connect.svcmesh. 13 IN A 10.0.0.1"]


def test_srv_records_cached_in_a_pool_follow_the_metadata_setting() -> None:
    node = NodeAnswer("n1", "10.0.0.1", {"k": "v"})
    pool = ServicePool.of([ServiceAnswer(node, "web", "", 80, 1)], None)
    zone = Zone("consul.", DnsConfig())
    for has_metadata in (True, False):
        (target,) = pool.row(target_encoding(zone, "dc2", 0, has_metadata=has_metadata))
        assert bool(target.metadata) is has_metadata


def test_configured_ttls_are_applied() -> None:
    directory = FakeDirectory()
    node = directory.add_node("n1", "10.0.0.1", {"k": "v"})
    for service in ("web", "web2", "other"):
        directory.add_instance(node, service, 80)
    config = DnsConfig(
        node_ttl_s=7,
        service_ttl_s={"*": 11, "WE*": 12, "web": 13},
        soa=SoaConfig(refresh_s=1, retry_s=2, expire_s=3, min_ttl_s=9),
    )
    client = Client(directory, config)
    assert client.ask("other.service.svcmesh").answer == ["other.service.svcmesh. 11 IN A 10.0.0.1"]
    assert client.ask("web2.service.svcmesh").answer == ["web2.service.svcmesh. 12 IN A 10.0.0.1"]
    seen = client.ask("web.service.svcmesh", "SRV")
    assert seen.answer == ["web.service.svcmesh. 13 IN SRV 1 1 80 n1.node.dc1.svcmesh."]
    assert seen.additional == [
        "n1.node.dc1.svcmesh. 13 IN A 10.0.0.1",
        'n1.node.dc1.svcmesh. 13 IN TXT "k=v"',
    ]
    assert client.ask("n1.node.svcmesh", "TXT").answer == ['n1.node.svcmesh. 7 IN TXT "k=v"']
    assert client.ask("x.service.svcmesh").authority == [
        "service.svcmesh. 9 IN SOA ns.svcmesh. hostmaster.svcmesh. 1795231444 1 2 3 9"
    ]


@pytest.mark.parametrize("name", ["blue.web", "_web._blue", "_web._tcp", "red.web", "node.web"])
@pytest.mark.parametrize("type_", ["A", "SRV", "AXFR"])
def test_tagged_name_gets_the_same_answer_with_and_without_its_datacenter(
    name: str, type_: str
) -> None:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n1", "10.0.0.1"), "web", 80, tags=("blue", "node"))
    short, full = (
        Client(directory).ask(f"{name}.service{datacenter}.consul", type_)
        for datacenter in ("", ".dc1")
    )
    assert short.rcode == full.rcode
    assert [one.split()[1:] for one in short.answer] == [one.split()[1:] for one in full.answer]
