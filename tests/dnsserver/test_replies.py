"""Parsing of recursor responses, which are as untrusted as client queries."""

import struct

import pytest
from dnslib import RR, DNSRecord
from hypothesis import given
from hypothesis import strategies as st

from dnsserver.labels import NAME_BYTES_MAX
from dnsserver.records import CNAME, address_record, record
from dnsserver.recursion import (
    RECORDS_MAX,
    ReplyError,
    addresses_untrusted,
    is_reply_untrusted,
    truncated,
)
from tests.dnsserver.fakes import query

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
    assert all(len(name) <= NAME_BYTES_MAX for record in found for name in record.names)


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


@given(st.binary(max_size=100))
def test_reply_must_match_id_and_question(packet: bytes) -> None:
    assert not is_reply_untrusted(packet, 0x1234, QUESTION)
    assert not is_reply_untrusted(ASKED, 0x1234, QUESTION)
    assert is_reply_untrusted(reply(ANSWERS), 0x1234, QUESTION)
    assert not is_reply_untrusted(reply(ANSWERS), 0x1235, QUESTION)


def test_truncated_reply_has_only_question_and_tc() -> None:
    cut = truncated(reply(ANSWERS), QUESTION)
    assert cut == ASKED[:2] + b"\x87\x80" + b"\0\1\0\0\0\0\0\0" + QUESTION
