"""Responses that fill the client's size limit exactly, and what is dropped beyond it."""

from itertools import count, islice
from random import Random

import pytest

from dnsserver import DnsConfig
from dnsserver.lookup.message import (
    ROTATION_MAX,
    UDP_BYTES_MAX,
    DnsAnswer,
    ResponseTemplate,
    encode_slip,
    encode_upstream_query,
    pointer_to,
    rotate_responses,
)
from dnsserver.wire.query import decode_query_untrusted
from dnsserver.wire.records import CNAME, NOERROR, QNAME_POINTER, address_record, record, txt_record
from tests.dnsserver.fakes import Client, FakeDirectory, Seen, decode, opt_record, query, wire_name
from tests.dnsserver.responder.edns import SUBNET

WEB, TARGET = "web.service.consul", wire_name("db.example")
LONG = ".".join(["x" * 57] * 4)
TRUNCATING = DnsConfig(enable_truncate=True)


def client_for(
    instances: int, address="10.0.0.{}", config=TRUNCATING, *, node="n", **more
) -> Client:
    """Return a client for `web`, which has the tag `LONG` and one instance on each node."""
    directory = FakeDirectory()
    for number in range(10, 10 + instances):
        host = directory.add_node(f"{node}{number}", address.format(number), **more)
        directory.add_instance(host, "web", 80, tags=[LONG])
    return Client(directory, config)


def shape(seen: Seen) -> tuple[int, int, bool]:
    """Return the numbers of answer and additional records, and whether TC is set."""
    return len(seen.answer), len(seen.additional), "tc" in seen.flags


def template_for(udp_bytes: int, options: bytes = b"") -> ResponseTemplate:
    asked = decode_query_untrusted(query(WEB, opt=opt_record(udp_bytes, options=options)))
    return ResponseTemplate(asked, DnsConfig(), is_tcp=False)


def encoded(answer: DnsAnswer, udp_bytes: int) -> Seen:
    head, records, _ = template_for(udp_bytes).encode(wire_name(WEB), answer)
    return decode(query(WEB)[:2] + head + query(WEB)[12:] + records)


@pytest.mark.parametrize(
    ("type_", "instances", "options", "whole", "shortened"),
    [
        ("A", 30, {}, (30, 0, False), (29, 0, True)),
        ("AAAA", 20, {"address": "fd00::{}"}, (20, 0, False), (19, 0, True)),
        ("SRV", 10, {}, (10, 10, False), (9, 9, True)),
        ("SRV", 10, {"lan_ipv6": "fd00::1"}, (10, 20, False), (9, 18, True)),
        ("SRV", 10, {"meta": {"k": "v"}}, (10, 20, False), (10, 10, False)),
    ],
)
def test_service_response_is_whole_up_to_the_exact_limit(
    type_, instances, options, whole, shortened
):
    client = client_for(instances, **options)
    size = client.ask(WEB, type_, edns=4096).size
    assert shape(client.ask(WEB, type_, edns=size)) == whole
    assert shape(client.ask(WEB, type_, edns=size - 1)) == shortened


def test_any_response_with_only_ipv4_addresses_is_whole_up_to_the_exact_limit():
    client = client_for(30)
    assert shape(client.ask(WEB, "ANY", edns=client.ask(WEB, edns=4096).size)) == (30, 0, False)


def test_single_srv_record_loses_its_address_before_it_is_dropped():
    client, name = client_for(1, config=DnsConfig(), node=LONG), f"{LONG}.{WEB}"
    size = client.ask(name, "SRV", edns=4096).size
    for missing, expected in (0, (1, 1, False)), (16, (1, 0, False)), (17, (0, 0, True)):
        seen = client.ask(name, "SRV", edns=size - missing)
        assert (shape(seen), seen.size <= size - missing) == (expected, True)


@pytest.mark.parametrize("type_", ["A", "SRV"])
@pytest.mark.parametrize(("instances", "answers"), [(3, 3), (4, 1)])
def test_only_a_shortened_small_response_counts_uncompressed_names(type_, instances, answers):
    assert len(client_for(instances).ask(f"{LONG}.{WEB}", type_).answer) == answers


def test_uncompressed_size_includes_the_second_address_of_each_target():
    assert shape(client_for(4, lan_ipv6="fd00::1", node="n" * 7).ask(WEB, "SRV")) == (2, 4, True)


@pytest.mark.parametrize(("instances", "answers"), [(2, 2), (40, 20)])
def test_record_limit_is_not_a_truncation(instances, answers):
    client = client_for(instances, config=DnsConfig(a_record_limit=20, enable_truncate=True))
    assert shape(client.ask(WEB, edns=513)) == (answers, 0, False)


@pytest.mark.parametrize("truncates", [False, True])
def test_addresses_of_omitted_host_names_are_omitted_too(truncates):
    client = client_for(4, "0a0000{}.addr.consul", DnsConfig(enable_truncate=truncates))
    assert shape(client.ask(WEB, "SRV")) == (3, 3, truncates)


def test_sections_are_dropped_from_the_end_and_then_one_answer_at_a_time():
    answers = [txt_record(wire_name("other.example"), 0, "x" * 500)]
    answers.append(record(QNAME_POINTER, CNAME, 0, b"", TARGET))
    address = [address_record(TARGET, bytes(4), 0)]
    answer = DnsAnswer(answers=answers + address * 2, authority=address, additional=address)
    limit = 4096
    for expected in (4, 1, 1), (4, 1, 0), (4, 0, 0), (3, 0, 0), (2, 0, 0):
        seen = encoded(answer, limit)
        assert (len(seen.answer), len(seen.authority), len(seen.additional)) == expected
        assert encoded(answer, seen.size).size == seen.size <= limit
        limit = seen.size - 1


def test_names_beyond_the_reach_of_pointers_count_in_full():
    assert [pointer_to(TARGET, at) for at in (0x3FFF, 0x4000)] == [b"\xff\xff", TARGET]
    answers = [
        txt_record(QNAME_POINTER, 0, "x" * 0x4000),
        *[address_record(TARGET, bytes(4), 0)] * 50,
    ]
    assert encoded(DnsAnswer(answers=answers), 17_000).size <= 17_000


def test_response_never_exceeds_the_largest_datagram():
    assert template_for(65535).size_limit.bytes_max == UDP_BYTES_MAX


@pytest.mark.parametrize(("is_for_subnet", "scope"), [(False, b"\0"), (True, b"\x18")])
def test_negative_response_is_scoped_only_if_it_depends_on_the_client(is_for_subnet, scope):
    _, opt, _ = template_for(512, SUBNET).encode_negative(NOERROR, b"", is_for_subnet=is_for_subnet)
    assert opt.endswith(SUBNET[:7] + scope + SUBNET[8:])


@pytest.mark.parametrize("encode", [encode_slip, encode_upstream_query])
@pytest.mark.parametrize("do", [False, True])
def test_slipped_response_and_forwarded_query_keep_the_clients_edns(encode, do):
    packet = query(WEB, opt=opt_record(1232, do=do))
    assert decode(encode(decode_query_untrusted(packet))).opt == decode(packet).opt


def test_rotation_reuses_a_bounded_number_of_recent_responses():
    late = set(islice(rotate_responses(count(), 3, Random(1)), 5000, 5000 + 2 * ROTATION_MAX))
    assert ROTATION_MAX <= len(late) <= ROTATION_MAX + 2
    assert min(late) > ROTATION_MAX


@pytest.mark.parametrize(
    ("type_", "instances", "address"),
    [
        ("AAAA", 2400, "fd00::{}"),
        ("ANY", 2400, "fd00::{}"),
        ("SRV", 1200, "fd00::{}"),
        ("SRV", 1000, "x" * 50 + "{}.example"),
    ],
)
def test_shortened_tcp_response_has_no_tc_and_leaves_room_for_a_resolver(type_, instances, address):
    seen = client_for(instances, address).ask(WEB, type_, is_tcp=True)
    assert "tc" not in seen.flags
    assert 0 < len(seen.answer) < instances
    assert seen.size <= 65535 - 512
