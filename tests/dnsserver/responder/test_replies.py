"""Parsing of recursor responses, which are as untrusted as client queries."""

import struct
from contextlib import suppress
from itertools import islice
from random import Random

import pytest
from dnslib import RR, DNSRecord
from hypothesis import given
from hypothesis import strategies as st

from dnsserver.responder.recursor_reply import (
    RECORDS_MAX,
    MalformedReplyError,
    ReplyError,
    addresses_untrusted,
    read_reply_untrusted,
)
from dnsserver.wire.labels import NAME_BYTES_MAX
from dnsserver.wire.query import decode_query_untrusted
from dnsserver.wire.records import AAAA, CNAME, SOA, TXT, A, address_record, record
from tests.dnsserver.fakes import decode, opt_record, query, wire_name
from tests.dnsserver.responder.edns import SUBNET, with_opt

LONGEST_NAME = ".".join(["a" * 63] * 3 + ["a" * 61])
ASKED = query("www.example.com")
QUESTION = ASKED[12:]
ANSWERS = """
www.example.com. 60 IN CNAME web.example.com.
web.example.com. 30 IN A 192.0.2.1
web.example.com. 30 IN AAAA 2001:db8::1
web.example.com. 30 IN TXT "not wanted"
"""


def reply(zone: str) -> bytes:
    answer = DNSRecord.parse(ASKED).reply()
    answer.add_answer(*RR.fromZone(zone))
    packed: bytes = answer.pack()
    return packed


def test_addresses_and_cnames_with_compressed_names_are_parsed() -> None:
    found = addresses_untrusted(reply(ANSWERS), QUESTION)
    web = b"\3web\7example\3com\0"
    assert found == [
        record(b"\3www\7example\3com\0", CNAME, 60, b"", web),
        address_record(web, bytes((192, 0, 2, 1)), 30),
        address_record(web, b"\x20\1\x0d\xb8" + bytes(11) + b"\1", 30),
    ]


def test_number_of_parsed_records_is_limited() -> None:
    many = "\n".join(f"www.example.com. 60 IN A 192.0.2.{number}" for number in range(200))
    assert len(addresses_untrusted(reply(many), QUESTION)) == RECORDS_MAX


@pytest.mark.parametrize(
    "name",
    [b"\xc0\x21", b"\x80", b"\x3f" + b"x" * 10, b"\xc0", (b"\x3f" + b"x" * 63) * 5 + b"\0"],
    ids=["a loop", "a reserved label", "cut", "half a pointer", "too long"],
)
def test_a_malformed_name_is_an_error(name: bytes) -> None:
    assert len(ASKED) == 0x21
    packet = ASKED[:6] + struct.pack(">HHH", 1, 0, 0) + QUESTION + name
    with pytest.raises(ReplyError):
        addresses_untrusted(packet, QUESTION)


@given(st.binary(max_size=300), st.integers(0, 65535))
def test_arbitrary_records_are_parsed_or_rejected(rest: bytes, count: int) -> None:
    packet = ASKED[:6] + struct.pack(">HHH", count, 0, 0) + QUESTION + rest
    try:
        found = addresses_untrusted(packet, QUESTION)
    except ReplyError:
        return
    assert all(len(name) <= NAME_BYTES_MAX for one in found for name in (one.owner, one.target))


@given(st.data())
def test_mutated_reply_is_parsed_or_rejected(data: st.DataObject) -> None:
    packet = bytearray(reply(ANSWERS))
    for _ in range(data.draw(st.integers(1, 4))):
        packet[data.draw(st.integers(12 + len(QUESTION), len(packet) - 1))] = data.draw(
            st.integers(0, 255)
        )
    try:
        addresses_untrusted(bytes(packet), QUESTION)
    except ReplyError:
        return


def read(packet: bytes, asked: bytes = ASKED):
    return read_reply_untrusted(packet, 0x1234, decode_query_untrusted(asked))


def relayed(packet: bytes, asked: bytes = ASKED) -> bytes:
    return read(packet, asked).encode(decode_query_untrusted(asked))


def test_reply_must_match_id_and_question() -> None:
    real = reply(ANSWERS)
    assert read(real) is not None
    assert read(real.replace(b"www", b"WWW")) is not None
    two_questions = real[:5] + b"\2" + real[6:]
    for other in ASKED, real[:11], b"\0" + real[1:], real.replace(b"www", b"xxx"), two_questions:
        assert read(other) is None


@pytest.mark.parametrize(
    "rest",
    [
        b"\x81\x81" + bytes(8),
        b"\x81\x83" + bytes(8),
        b"\x81\x85\0\1\0\0\0\0\0\1",
        b"\x81\x80" + bytes(7) + b"\1" + b"\0\0\x29\2\0\1\0\0\0\0\0",
    ],
    ids=["FORMERR", "NXDOMAIN", "with the query's counts", "BADVERS"],
)
def test_error_without_a_question_is_a_failure_only_with_the_right_id(rest: bytes) -> None:
    assert read(ASKED[:2] + rest).rcode == 2
    assert read(b"\0\0" + rest) is None


def test_noerror_without_a_question_is_ignored() -> None:
    assert read(ASKED[:2] + b"\x81\x80" + bytes(8)) is None


def test_reply_that_ends_within_a_record_is_malformed_unless_truncated() -> None:
    cut = reply(ANSWERS)[:-1]
    with pytest.raises(MalformedReplyError):
        read(cut)
    seen = decode(relayed(cut[:2] + b"\x83\x80" + cut[4:]))
    assert (seen.flags, seen.answer) == ("qr tc rd ra", [])


def test_opt_record_in_the_answer_section_is_malformed() -> None:
    with pytest.raises(MalformedReplyError):
        read(ASKED[:2] + b"\x81\x80\0\1\0\1\0\0\0\0" + QUESTION + opt_record(512))


def test_records_after_the_opt_record_are_dropped() -> None:
    address = b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4\1\2\3\4"
    packet = with_opt(with_opt(with_opt(reply(""), address), opt_record(512)), address)
    seen = decode(relayed(packet))
    assert (len(seen.additional), seen.opt) == (1, None)


@pytest.mark.parametrize(("flags", "expected"), [(b"\x85\0", "qr rd ra"), (b"\x81\0", "qr rd")])
def test_recursion_available_replaces_authoritative_answer(flags: bytes, expected: str) -> None:
    assert decode(relayed(ASKED[:2] + flags + ASKED[4:])).flags == expected


@pytest.mark.parametrize(
    ("options", "scope"),
    [
        (b"", 0),
        (b"\0\3\0\2id" + SUBNET[:7] + b"\x10" + SUBNET[8:], 16),
        (b"\0\x08\0\x08\0\1\x18\x20\x0a\1\2\0", 32),
        (SUBNET[:-1] + b"\3", None),
        (SUBNET[:5] + b"\2" + SUBNET[6:], None),
        (SUBNET[:6] + b"\x17" + SUBNET[7:], None),
        (b"\0\x08\0\3\0\1\x18", None),
    ],
    ids=["none", "scope", "padded", "other address", "other family", "other prefix", "cut"],
)
def test_client_subnet_must_match_the_query(options: bytes, scope: int | None) -> None:
    packet = with_opt(reply(ANSWERS), opt_record(512, options=options))
    found = read(packet, query("www.example.com", opt=opt_record(1232, options=SUBNET)))
    assert (found and found.subnet_scope) == scope
    assert read(packet).subnet_scope == 0


def test_client_subnet_without_a_scope_does_not_match_an_empty_subnet() -> None:
    asked = query("www.example.com", opt=opt_record(1232, options=b"\0\x08\0\4\0\1\0\0"))
    for cut in b"\0\x08\0\3\0\1\0", b"\0\x08\0\0":
        assert read(with_opt(reply(ANSWERS), opt_record(512, options=cut)), asked) is None


def orders(packet: bytes) -> set[tuple[str, ...]]:
    """Return the different orders of the records in many responses."""
    found = read(packet)
    responses = (packet[: len(ASKED)] + one for one in islice(found.rotations(Random(1)), 200))
    return {
        tuple(f"{one.rname} {one.ttl} {one.rdata}" for one in [*parsed.rr, *parsed.ar])
        for parsed in map(DNSRecord.parse, responses)
    }


def test_addresses_rotate_within_their_name_and_type_and_keep_their_ttls() -> None:
    found = orders(
        reply(
            """
            www.example.com. 60 CNAME a.example.com.
            a.example.com. 60 CNAME b.example.net.
            b.example.net. 1 A 192.0.2.1
            b.example.net. 2 A 192.0.2.2
            b.example.net. 3 A 192.0.2.3
            b.example.net. 4 AAAA 2001:db8::4
            b.example.net. 5 AAAA 2001:db8::5
            c.example.net. 6 AAAA 2001:db8::6
            c.example.net. 7 AAAA 2001:db8::7
            c.example.net. 8 TXT "x"
            c.example.net. 9 AAAA 2001:db8::9
        """.replace("  ", "")
        )
    )
    assert len(found) == 3 * 2 * 2
    assert len({tuple(sorted(order)) for order in found}) == 1
    assert len({(order[:2], order[-2:]) for order in found}) == 1


def test_addresses_with_uncompressed_names_rotate_within_their_section() -> None:
    addresses = [QUESTION + b"\0\0\0\1\0\4\1\1\1" + bytes((last,)) for last in range(3)]
    found = orders(ASKED[:2] + b"\x81\x80\0\1\0\2\0\0\0\1" + QUESTION + b"".join(addresses))
    assert {"".join(line[-1] for line in order) for order in found} == {"012", "102"}


@given(counts=st.tuples(*[st.integers(0, 2)] * 4), rest=st.binary(max_size=60))
def test_arbitrary_reply_is_relayed_or_rejected(counts: tuple[int, ...], rest: bytes) -> None:
    packet = ASKED[:2] + b"\x81\x80" + struct.pack(">4H", *counts) + QUESTION + rest
    with suppress(MalformedReplyError):
        if (found := read(packet)) is not None:
            assert len(next(found.rotations(Random(1)))) == len(found.records) <= len(rest)


def parsed(answers, authority=()):
    """Return what `addresses_untrusted` reads from a response with these records."""
    counts = struct.pack(">HHH", len(answers), len(authority), 0)
    body = b"".join(one.owner + one.data for one in (*answers, *authority))
    return addresses_untrusted(ASKED[:6] + counts + QUESTION + body, QUESTION)


def test_only_well_formed_answers_and_the_first_soa_are_parsed() -> None:
    address, soa = address_record(b"\0", bytes(4), 5), record(b"\0", SOA, 5, bytes(22))
    sizes = (A, 16), (AAAA, 4), (TXT, 4), (TXT, 16)
    ignored = [record(b"\0", type_, 5, bytes(size)) for type_, size in sizes]
    assert parsed([*ignored, soa, address], [address, soa, soa]) == [address, soa]
    padded_cname = record(b"\0", CNAME, 5, bytes(3))
    assert parsed([padded_cname, address])[1:] == [address]


def test_ttl_with_the_highest_bit_set_is_zero() -> None:
    found = parsed([address_record(b"\0", bytes(4), ttl_s) for ttl_s in (2**31 - 1, 2**31)])
    assert [one.ttl_s for one in found] == [2**31 - 1, 0]


@pytest.mark.parametrize("longest", [LONGEST_NAME, f"a.{'a' * 63}"], ids=["name", "label"])
def test_owner_name_is_accepted_up_to_its_length_limit(longest: str) -> None:
    assert parsed([address_record(wire_name(longest), bytes(4), 5)])
    with pytest.raises(ReplyError):
        parsed([address_record(wire_name(f"{longest}a"), bytes(4), 5)])


def test_lowercase_reply_matches_a_query_in_mixed_case() -> None:
    assert read(reply(ANSWERS), query("WWW.example.com")) is not None


def test_addresses_do_not_rotate_across_a_record_of_the_wrong_size() -> None:
    body = b"".join(b"\xc0\x0c" + record(b"", A, 5, bytes(size)).data for size in (4, 5, 4))
    assert read(ASKED[:2] + b"\x81\x80\0\1\0\3\0\0\0\0" + QUESTION + body).address_sets == []
