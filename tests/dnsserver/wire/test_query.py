"""The largest queries that are accepted, and the records that precede the OPT record."""

import pytest

from dnsserver.errors import QueryRejectedError
from dnsserver.wire.query import QUERY_BYTES_MAX, decode_query_untrusted
from tests.dnsserver.fakes import opt_record, query, wire_name
from tests.dnsserver.responder.edns import SUBNET

EMPTY_CAA = b"\1\1\0\1" + bytes(6)
"""A record without its owner name."""


@pytest.mark.parametrize("owner", [b"\0", b"\xc0\x0c", b"\1a\xc0\x0c", wire_name("key.example")])
def test_one_record_in_each_section_is_skipped(owner):
    records = (owner + EMPTY_CAA) * 3 + opt_record(1232)
    packet = query("a", counts=(1, 1, 1, 2), rest=records).ljust(QUERY_BYTES_MAX, b"\0")
    assert decode_query_untrusted(packet).edns.udp_bytes == 1232


@pytest.mark.parametrize(
    ("packet", "reason"),
    [
        *[(query("a", counts=one), "count") for one in [(1, 2, 0, 0), (1, 0, 2, 0), (1, 0, 0, 3)]],
        (query("a")[:12], "question"),
        (query("a" * 64), "question"),
        (query("a", opt=b"\1a"), "record"),
        (query("a", opt=wire_name("a" * 64) + EMPTY_CAA), "record"),
        (query("a", opt=b"\0" + EMPTY_CAA[:-1] + b"\1"), "record"),
        (query("a", opt=opt_record(512, options=b"\0\3\0\1")), "option"),
    ],
)
def test_query_just_beyond_a_limit_is_rejected(packet, reason):
    with pytest.raises(QueryRejectedError, match=reason):
        decode_query_untrusted(packet)


@pytest.mark.parametrize(
    ("options", "prefix"), [(b"\0\3\0\0", 0), (SUBNET + b"\0\x08\0\4\0\1\0\0", 24)]
)
def test_only_the_first_client_subnet_counts(options, prefix):
    edns = decode_query_untrusted(query("a", opt=opt_record(512, options=options))).edns
    assert (edns.subnet_prefix, bool(edns.subnet_echo(8))) == (prefix, bool(prefix))
