"""`NAME.query` lookups of prepared queries, with a fake directory."""

import asyncio
from random import Random

import pytest
from dnslib import DNSRecord

from dnsserver import (
    DnsConfig,
    InvalidQueryName,
    NodeAnswer,
    QueryAnswer,
    RemoteQuery,
    ServiceAnswer,
    ServicePool,
)
from dnsserver.responder.pending import LookUp
from tests.dnsserver.fakes import NOW_UTC, Client, FakeDirectory, decode, opt_record, query, soa

SUBNET = b"\0\x08\0\x08\0\x01\x20\x00\x0a\x01\x00\x02"
"""An EDNS client subnet option for 10.1.0.2/32, with scope 0."""


def instances(*addresses: str) -> list[ServiceAnswer]:
    return [
        ServiceAnswer(NodeAnswer(f"n{n}", address), "web", "", 80 + n, 1)
        for n, address in enumerate(addresses, 1)
    ]


def answer(*addresses: str, **fields: object) -> QueryAnswer:
    pool = ServicePool.of(instances(*addresses), Random(1))
    return QueryAnswer(**{"service": "web", "pool": pool, "datacenter": "dc1", **fields})


def directory(**queries: QueryAnswer | RemoteQuery | InvalidQueryName) -> FakeDirectory:
    return FakeDirectory(queries=dict(queries))


def test_addresses_and_targets_have_the_ttl_of_the_query() -> None:
    client = Client(directory(web=answer("10.1.0.1", ttl_s=12)))
    assert client.ask("Web.query.svcmesh").answer == ["Web.query.svcmesh. 12 IN A 10.1.0.1"]
    seen = client.ask("web.query.dc1.svcmesh", "SRV")
    assert seen.answer == ["web.query.dc1.svcmesh. 12 IN SRV 1 1 81 n1.node.dc1.svcmesh."]
    assert seen.additional == ["n1.node.dc1.svcmesh. 12 IN A 10.1.0.1"]


def test_query_without_ttl_uses_the_service_ttl() -> None:
    client = Client(
        directory(q=answer("10.1.0.1", service="Web")), DnsConfig(service_ttl_s={"web": 7})
    )
    assert client.ask("q.query.svcmesh").answer == ["q.query.svcmesh. 7 IN A 10.1.0.1"]


@pytest.mark.parametrize("name", ["no.query.svcmesh", "empty.query.svcmesh"])
def test_unknown_or_empty_query_is_nxdomain(name: str) -> None:
    seen = Client(directory(empty=answer())).ask(name)
    assert (seen.rcode, seen.authority) == ("NXDOMAIN", [soa("svcmesh", "query.svcmesh")])


def test_unknown_or_empty_query_is_servfail_before_first_sync() -> None:
    subject = directory(empty=answer())
    subject.is_ready = False
    for name in ("no.query.svcmesh", "empty.query.svcmesh"):
        assert Client(subject).ask(name).rcode == "SERVFAIL"


def test_unexecutable_query_is_servfail() -> None:
    assert Client(directory(t=InvalidQueryName())).ask("t.query.svcmesh").rcode == "SERVFAIL"


def test_a_name_may_have_dots() -> None:
    subject = directory(**{"a.b": answer("10.1.0.1")})
    assert Client(subject).ask("a.b.query.svcmesh").rcode == "NOERROR"


def test_ordered_pool_keeps_its_order_in_responses() -> None:
    addresses = [f"10.1.0.{n}" for n in (9, 2, 7, 1, 5)]
    pool = ServicePool.of(instances(*addresses), None)
    client = Client(directory(near=answer(pool=pool, is_kept=False)))
    for is_tcp in (False, True):
        count = 5 if is_tcp else 3
        for type_ in ("A", "ANY"):
            found = client.raw(query("near.query.svcmesh", type_), is_tcp=is_tcp)
            records = DNSRecord.parse(found).rr
            assert [str(record.rdata) for record in records] == addresses[:count]
        targets = DNSRecord.parse(client.raw(query("near.query.svcmesh", "SRV"), is_tcp=is_tcp)).rr
        assert [record.rdata.port for record in targets] == [81, 82, 83, 84, 85][:count]


def test_directory_receives_client_address_or_edns_subnet() -> None:
    subject = directory(q=answer("10.1.0.1", is_kept=False))
    respond = Client(subject).responder.respond_udp
    respond(query("q.query.svcmesh"), NOW_UTC, "192.0.2.7")
    respond(query("q.query.svcmesh", opt=opt_record(1232, options=SUBNET)), NOW_UTC, "192.0.2.7")
    assert subject.asked_by == ["192.0.2.7", "10.1.0.2"]


@pytest.mark.parametrize("is_kept", [False, True])
def test_answer_is_scoped_to_subnet_and_nxdomain_is_not(is_kept: bool) -> None:
    client = Client(directory(q=answer("10.1.0.1", is_kept=is_kept)))
    for _ in range(3):
        seen = decode(client.raw(query("q.query.svcmesh", opt=opt_record(1232, options=SUBNET))))
        assert seen.opt == (1232, 0, SUBNET[:7] + b"\x20" + SUBNET[8:])
        none = decode(client.raw(query("no.query.svcmesh", opt=opt_record(1232, options=SUBNET))))
        assert none.opt == (1232, 0, SUBNET)
        assert decode(client.raw(query("q.query.svcmesh", opt=opt_record(1232)))).opt == (
            1232, 0, b"",
        )  # fmt: skip


def test_response_is_cached_until_its_pool_changes() -> None:
    found = answer("10.1.0.1")
    subject = directory(q=found)
    client = Client(subject)
    for _ in range(3):
        assert client.ask("q.query.svcmesh").answer == ["q.query.svcmesh. 0 IN A 10.1.0.1"]
    assert len(subject.asked_by) == 1
    found.pool.renew()
    subject.queries["q"] = answer("10.1.0.9")
    assert client.ask("q.query.svcmesh").answer == ["q.query.svcmesh. 0 IN A 10.1.0.9"]


def remote_response(found: QueryAnswer | None, name: str = "Q.query.svcmesh") -> bytes:
    async def ask() -> QueryAnswer | None:
        return found

    client = Client(directory(q=RemoteQuery(ask)))
    pending = client.responder.respond_udp(query(name), NOW_UTC)
    assert isinstance(pending, LookUp)
    plan = asyncio.run(pending.awaited.plan())
    return client.responder.finish_look_up(pending, plan)


def test_remote_query_result_is_returned_after_fetch() -> None:
    seen = decode(remote_response(answer("10.2.0.1", datacenter="dc2", ttl_s=3, is_kept=False)))
    assert seen.answer == ["Q.query.svcmesh. 3 IN A 10.2.0.1"]


def test_remote_srv_targets_name_the_remote_datacenter() -> None:
    found = answer("10.2.0.1", datacenter="dc2", is_kept=False)

    async def ask() -> QueryAnswer | None:
        return found

    client = Client(directory(q=RemoteQuery(ask)))
    pending = client.responder.respond_tcp(query("q.query.svcmesh", "SRV"), NOW_UTC)
    assert isinstance(pending, LookUp)
    plan = asyncio.run(pending.awaited.plan())
    seen = decode(client.responder.finish_look_up(pending, plan))
    assert seen.answer == ["q.query.svcmesh. 0 IN SRV 1 1 81 n1.node.dc2.svcmesh."]


def test_failed_remote_query_is_servfail_and_empty_one_is_nxdomain() -> None:
    assert decode(remote_response(None)).rcode == "SERVFAIL"
    assert decode(remote_response(answer(is_kept=False))).rcode == "NXDOMAIN"
