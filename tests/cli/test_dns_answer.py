"""When a DNS response shows that an instance is omitted."""

import pytest
from dnslib import RCODE, RR, DNSRecord

from cli.commands.explain.dns_answer import INSTANCES_MAX, RECORDS_MAX, DnsAnswer

ADDRESS, TARGET = "web. A 10.0.0.1", "web. SRV 1 1 80 n1.node."


def answer(type_, *records, additional=(), **header):
    reply = DNSRecord.question("web.", type_).reply()
    reply.add_answer(*RR.fromZone("\n".join(records)))
    reply.add_ar(*RR.fromZone("\n".join(additional)))
    for name, value in header.items():
        setattr(reply.header, name, value)
    return DnsAnswer(reply, 0, may_be_split=False)


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (answer("A", ADDRESS), True),
        (answer("AAAA"), True),
        (answer("TXT", rcode=RCODE.NXDOMAIN), True),
        (answer("SRV", TARGET, additional=["n1.node. A 10.0.0.1"]), True),
        (answer("SRV", TARGET), False),
        (answer("TXT"), False),
        (answer("A", ADDRESS, tc=1), False),
        (answer("A", *[ADDRESS] * (RECORDS_MAX + 1)), False),
        (answer("A", "web. CNAME db.example.com."), False),
        (answer("A", "web. CNAME gone.service.", rcode=RCODE.NXDOMAIN), False),
    ],
)
def test_response_lists_all_instances_unless_it_may_have_been_cut(response, expected):
    assert response.lists_all(2) is expected


def test_response_for_a_large_service_may_be_a_sample():
    assert not answer("A", ADDRESS).lists_all(INSTANCES_MAX + 1)


def test_hosts_are_normalized():
    found = answer("SRV", "web. SRV 1 1 80 DB.example.com.", additional=["x. AAAA 2001:db8:0::1"])
    assert found.hosts == {"db.example.com", "2001:db8::1"}
