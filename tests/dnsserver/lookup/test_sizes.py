"""Truncation and the TC flag. Record counts match Consul 1.8.7 where it obeys the size limit."""

from collections import Counter

import pytest

from dnsserver import DnsConfig, DnsConfigError, QueryAnswer, SoaConfig
from tests.dnsserver.fakes import Client, FakeDirectory, Seen, soa


def directory_of(count: int) -> FakeDirectory:
    directory = FakeDirectory()
    directory.add_many("many", count)
    return directory


def targets_without_address(seen: Seen) -> list[str]:
    owners = {line.split()[0] for line in seen.additional}
    return [line for line in seen.answer if line.split()[-1] not in owners]


@pytest.mark.parametrize("type_", ["A", "ANY", "SRV"])
@pytest.mark.parametrize("edns", [None, 0, 100, 512])
def test_a_small_udp_response_has_three_answers_and_no_tc(type_: str, edns: int | None) -> None:
    seen = Client(directory_of(40)).ask("many.service.svcmesh", type_, edns=edns)
    assert (len(seen.answer), seen.flags) == (3, "qr aa rd")
    assert not (type_ == "SRV" and targets_without_address(seen))
    assert seen.size <= 512
    assert (seen.opt is None) == (edns is None)


def test_all_instances_are_returned_over_tcp_or_with_large_edns() -> None:
    client = Client(directory_of(40))
    for seen in (
        client.ask("many.service.svcmesh", "SRV", is_tcp=True),
        client.ask("many.service.svcmesh", "SRV", edns=4096),
    ):
        assert (len(seen.answer), len(seen.additional)) == (40, 40)
        assert seen.flags == "qr aa rd"


@pytest.mark.parametrize(
    ("edns", "type_", "count"),
    [
        (513, "A", 29),
        (600, "A", 34),
        (700, "A", 40),
        (513, "SRV", 8),
        (600, "SRV", 9),
        (700, "SRV", 11),
        (1232, "SRV", 21),
    ],
)
def test_answers_fill_the_clients_edns_size(edns: int, type_: str, count: int) -> None:
    directory = FakeDirectory()
    for number in range(40):
        node = directory.add_node(f"m{number:02}", f"10.1.0.{number}")
        directory.add_instance(node, "many", 1000 + number)
    client = Client(directory)
    seen = client.ask("many.service.svcmesh", type_, edns=edns)
    assert seen.size <= edns
    assert len(seen.answer) == count
    assert not (type_ == "SRV" and targets_without_address(seen))
    assert seen.opt == (edns, 0, b"")


def test_enable_truncate_sets_tc_when_answers_are_omitted() -> None:
    client = Client(directory_of(40), DnsConfig(enable_truncate=True))
    assert client.ask("many.service.svcmesh").flags == "qr aa tc rd"
    assert client.ask("many.service.svcmesh", "SRV", edns=600).flags == "qr aa tc rd"
    assert client.ask("many.service.svcmesh", is_tcp=True).flags == "qr aa rd"
    assert client.ask("many.service.svcmesh", edns=4096).flags == "qr aa rd"
    assert client.counters.shortened == 2


def test_response_at_the_answer_limit_is_not_truncated() -> None:
    client = Client(directory_of(3), DnsConfig(enable_truncate=True))
    assert client.ask("many.service.svcmesh", "SRV").flags == "qr aa rd"


@pytest.mark.parametrize(("limit", "count"), [(0, 0), (1, 1), (5, 5), (8, 8), (100, 8)])
def test_the_udp_answer_limit_is_at_most_eight(limit: int, count: int) -> None:
    client = Client(directory_of(40), DnsConfig(udp_answer_limit=limit))
    assert len(client.ask("many.service.svcmesh").answer) == count


@pytest.mark.parametrize("type_", ["A", "SRV", "ANY"])
def test_zero_udp_answer_limit_returns_nodata(type_: str) -> None:
    client = Client(directory_of(4), DnsConfig(udp_answer_limit=0))
    seen = client.ask("many.service.svcmesh", type_)
    # RFC 2308 section 2.2, and Consul.
    own_soa = [soa("svcmesh", "many.service.svcmesh")]
    assert seen.rcode == "NOERROR"
    assert (seen.answer, seen.authority) == ((own_soa, []) if type_ == "ANY" else ([], own_soa))
    assert len(client.ask("many.service.svcmesh", type_, edns=1232).answer) == 4
    cutting = Client(directory_of(4), DnsConfig(udp_answer_limit=0, enable_truncate=True))
    seen = cutting.ask("many.service.svcmesh", type_)
    assert (seen.flags, seen.answer, seen.authority) == ("qr aa tc rd", [], [])


def test_a_record_limit_applies_to_all_transports_but_not_srv() -> None:
    client = Client(directory_of(40), DnsConfig(a_record_limit=2, enable_truncate=True))
    for seen in (
        client.ask("many.service.svcmesh"),
        client.ask("many.service.svcmesh", "ANY", is_tcp=True),
        client.ask("many.service.svcmesh", edns=4096),
    ):
        assert (len(seen.answer), seen.flags) == (2, "qr aa rd")
    assert len(client.ask("many.service.svcmesh", "SRV", is_tcp=True).answer) == 40


@pytest.mark.parametrize("transport", [{}, {"edns": 4096}, {"is_tcp": True}])
@pytest.mark.parametrize("type_", ["A", "ANY"])
@pytest.mark.parametrize("alias", ["www.service", "old.node"])
@pytest.mark.parametrize("target", ["many.service", "many.query"])
def test_a_record_limit_applies_behind_an_alias(target, alias, type_, transport):
    directory = directory_of(40)
    directory.queries["many"] = QueryAnswer("many", directory.service("many", None), "dc1")
    directory.add_instance(directory.add_node("old", f"{target}.svcmesh"), "www", 80)
    client = Client(directory, DnsConfig(a_record_limit=2, enable_truncate=True))
    seen = client.ask(f"{alias}.svcmesh", type_, **transport)
    assert Counter(line.split()[3] for line in seen.answer) == {"CNAME": 1, "A": 2}
    assert seen.flags == "qr aa rd"


def test_metadata_is_omitted_from_truncated_small_response() -> None:
    directory = FakeDirectory()
    for number in range(4):
        node = directory.add_node(f"n{number}", f"10.0.0.{number}", {"k": "v"})
        directory.add_instance(node, "web", 80)
    seen = Client(directory).ask("web.service.svcmesh", "SRV")
    assert len(seen.additional) == 3
    assert all(" IN A " in line for line in seen.additional)


def test_truncated_small_response_fits_even_uncompressed() -> None:
    # Consul was recorded returning one of the six instances.
    directory = FakeDirectory()
    service = "a-service-with-quite-a-long-name-for-the-size-test-of-responses"
    for number in range(6):
        name = f"very-long-node-name-for-the-size-test-of-responses-{number}"
        node = directory.add_node(name, f"10.0.7.{number}", {"m": "x" * 60})
        directory.add_instance(node, service, 1)
    seen = Client(directory).ask(f"{service}.service.svcmesh", "SRV")
    assert (len(seen.answer), len(seen.additional)) == (1, 1)


def test_node_metadata_is_limited_by_size_not_by_count() -> None:
    directory = FakeDirectory()
    directory.add_node("big", "10.0.0.1", {f"k{n}": "v" * 100 for n in range(10)})
    directory.add_node("small", "10.0.0.2", {f"k{n}": "v" for n in range(10)})
    client = Client(directory)
    seen = client.ask("big.node.svcmesh")
    assert (seen.answer, seen.additional) == (["big.node.svcmesh. 0 IN A 10.0.0.1"], [])
    assert client.ask("big.node.svcmesh", "TXT").size <= 512
    assert len(client.ask("big.node.svcmesh", edns=4096).additional) == 10
    assert len(client.ask("small.node.svcmesh", "TXT").answer) == 10


def test_truncated_node_metadata_sets_tc() -> None:
    directory = FakeDirectory()
    directory.add_node("big", "10.0.0.1", {f"k{n}": "v" * 100 for n in range(10)})
    client = Client(directory)
    assert client.ask("big.node.svcmesh", "TXT").flags == "qr aa tc rd"
    assert client.ask("big.node.svcmesh", "ANY", edns=600).flags == "qr aa tc rd"
    # The answer section is complete, so TC is not set (RFC 2181, section 9).
    assert client.ask("big.node.svcmesh").flags == "qr aa rd"
    assert client.ask("big.node.svcmesh", "TXT", edns=4096).flags == "qr aa rd"
    assert client.ask("big.node.svcmesh", "TXT", is_tcp=True).flags == "qr aa rd"


def test_oversized_record_is_omitted() -> None:
    directory = FakeDirectory()
    directory.add_node("n", "10.0.0.1", {"k": "v" * 600})
    client = Client(directory, DnsConfig(enable_truncate=True))
    seen = client.ask("n.node.svcmesh", "TXT")
    assert (seen.answer, seen.flags) == ([], "qr aa tc rd")


def test_oversized_srv_target_is_omitted_with_tc() -> None:
    directory = FakeDirectory()
    host = ".".join(["h" * 60] * 4)
    directory.add_instance(directory.add_node("n", "10.0.0.1"), "s" * 63, 1, address=host)
    domain = ".".join(["d" * 60] * 2 + ["e" * 40])
    seen = Client(directory, DnsConfig(domain=domain)).ask(f"{'s' * 63}.service.{domain}", "SRV")
    assert (seen.answer, seen.flags) == ([], "qr aa tc rd")
    assert seen.size <= 512


def test_the_longest_name_leaves_room_for_the_soa() -> None:
    domain = ".".join(["d" * 60] * 3)
    client = Client(FakeDirectory(), DnsConfig(domain=domain))
    seen = client.ask(f"{'x' * 40}.service.{domain}", edns=512)
    assert (seen.rcode, seen.authority) == ("NXDOMAIN", [soa(domain, f"service.{domain}")])
    assert seen.size <= 512


def test_a_large_tcp_response_has_correct_names_beyond_16_kib_and_fits() -> None:
    directory = FakeDirectory()
    for number in range(3000):
        node = directory.add_node(f"node-{number}", f"10.3.{number // 250}.{number % 250}")
        directory.add_instance(node, "huge", 80)
    client = Client(directory)
    seen = client.ask("huge.service.svcmesh", "SRV", is_tcp=True)
    assert 50_000 < seen.size <= 65_535
    assert len(seen.answer) == len(seen.additional) > 800
    assert targets_without_address(seen) == []
    addresses = {f"{node.name}.node.dc1.svcmesh.": node.address for node in directory.nodes}
    for line in seen.additional:
        owner, _, _, _, address = line.split()
        assert addresses[owner] == address
    assert len(client.ask("huge.service.svcmesh", is_tcp=True).answer) == 3000


@pytest.mark.slow
def test_each_instance_is_selected_equally_often() -> None:
    client = Client(directory_of(10), seed=7)
    rounds = 4000
    seen = Counter(
        line for _ in range(rounds) for line in client.ask("many.service.svcmesh").answer
    )
    expected = rounds * 3 / 10
    chi_square = sum((count - expected) ** 2 / expected for count in seen.values())
    assert len(seen) == 10
    # 9 degrees of freedom: above 27.9 once in a thousand seeds.
    assert chi_square < 27.9


def test_all_orders_of_three_are_equally_likely() -> None:
    client = Client(directory_of(3), seed=3)
    rounds = 3000
    orders = Counter(
        response[-52:] for _ in range(rounds) if (response := client.raw(_A_QUERY)) is not None
    )
    chi_square = sum((count - rounds / 6) ** 2 / (rounds / 6) for count in orders.values())
    assert len(orders) == 6
    # 5 degrees of freedom: above 20.5 once in a thousand seeds.
    assert chi_square < 20.5


_A_QUERY = bytes.fromhex("123401000001000000000000") + (
    b"\x04many\x07service\x07svcmesh\x00\x00\x01\x00\x01"
)


@pytest.mark.parametrize(
    "settings",
    [
        {"domain": "."},
        {"domain": "a..b"},
        {"alt_domain": "x" * 64},
        {"extra_domains": ("",)},
        {"extra_domains": "corp"},
        {"node_ttl_s": -1},
        {"service_ttl_s": {"*": 2**31}},
        {"udp_answer_limit": -1},
        {"a_record_limit": -1},
    ],
)
def test_out_of_range_settings_are_rejected(settings: dict[str, object]) -> None:
    with pytest.raises(DnsConfigError, match=next(iter(settings))):
        DnsConfig(**settings)


def test_out_of_range_soa_settings_are_rejected() -> None:
    with pytest.raises(DnsConfigError, match="min_ttl_s"):
        SoaConfig(min_ttl_s=-1)


@pytest.mark.parametrize("enable_truncate", [True, False])
@pytest.mark.parametrize("name", ["web.service.svcmesh", "alias.node.svcmesh"])
@pytest.mark.parametrize("address", ["h{}", "10.0.0.{}"])
def test_srv_response_has_tc_exactly_if_it_omits_an_instance(enable_truncate, name, address):
    directory = FakeDirectory()
    node = directory.add_node("n", "10.1.0.1")
    directory.add_node("alias", "web.service.svcmesh")
    for number in range(40):
        directory.add_instance(node, "web", 80 + number, address=address.format(number))
    client = Client(directory, DnsConfig(enable_truncate=enable_truncate))
    for size in (None, 600, 900, 1232, 4096):
        seen = client.ask(name, "SRV", edns=size)
        is_partial = sum(" SRV " in line for line in seen.answer) < 40
        assert ("tc" in seen.flags) == (is_partial and enable_truncate), size
    assert not is_partial
