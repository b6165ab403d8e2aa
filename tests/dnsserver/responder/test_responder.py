"""The limits of the response cache, and what the responder reports about each query."""

from random import Random
from unittest.mock import AsyncMock, Mock

import pytest

from dnsserver import DnsConfig, DnsCounters, RecursorConfig, Responder
from dnsserver.directory.routes import Route, RouteTarget
from dnsserver.responder import responder
from dnsserver.responder.pending import Forward, Resolution, Resolve
from dnsserver.wire.records import NOERROR, NXDOMAIN
from tests.dnsserver import matrix
from tests.dnsserver.driver.recursors import alias_directory
from tests.dnsserver.fakes import NOW_UTC, Client, decode, opt_record, query, wire_name
from tests.dnsserver.responder.edns import SUBNET
from tests.dnsserver.responder.pooled_directory import WEB, directory_with

FORWARDING = DnsConfig(recursors=RecursorConfig(addresses=(("192.0.2.1", 53),)))


def misses(packets: list[bytes], *, is_tcp: bool = False, instances: int = 1) -> list[int]:
    """Send the queries in order. Return 1 for each that reached the directory, and otherwise 0."""
    directory, found = directory_with(instances), []
    client = Client(directory)
    for packet in packets:
        directory.asked = 0
        client.raw(packet, is_tcp=is_tcp)
        found.append(directory.asked)
    return found


@pytest.mark.parametrize("is_tcp", [False, True])
def test_cache_is_cleared_beyond_its_number_of_names_and_fills_again(is_tcp, monkeypatch):
    monkeypatch.setattr(responder, "CACHE_BYTES_MAX", 2 * responder.REPLY_BYTES_MIN)
    packets = [query(f"{name}.service.consul") for name in "abacaa"]
    assert misses(packets, is_tcp=is_tcp) == [1, 1, 0, 1, 1, 0]


def test_cache_is_cleared_beyond_its_number_of_query_kinds(monkeypatch):
    monkeypatch.setattr(responder, "TEMPLATES_MAX", 2)
    assert misses([query(WEB, type_) for type_ in (1, 2, 1, 3, 1)]) == [1, 1, 0, 1, 1]


@pytest.mark.parametrize(
    ("instances", "is_tcp", "fits"), [(32, False, False), (32, True, True), (33, False, True)]
)
def test_only_a_stored_rotation_counts_with_its_full_size(instances, is_tcp, fits, monkeypatch):
    monkeypatch.setattr(responder, "CACHE_BYTES_MAX", responder.REPLY_BYTES_MIN)
    packet = query(WEB, opt=opt_record(4096))
    assert misses([packet] * 2, is_tcp=is_tcp, instances=instances) == [1, not fits]


@pytest.mark.parametrize("excess", [0, 1])
def test_query_with_long_options_is_not_cached(excess):
    packet = query(WEB, rest=bytes(responder.TEMPLATE_BYTES_MAX - 4 + excess))
    assert misses([packet] * 2) == [1, excess]


@pytest.mark.parametrize(("later_s", "lookups"), [(0, 1), (0.25, 1), (0.5, 2), (-0.25, 2)])
def test_negative_response_is_reused_only_for_the_rest_of_its_second(later_s, lookups):
    client = Client(directory := directory_with(0))
    for now_utc in NOW_UTC, NOW_UTC + later_s:
        client.responder.respond_udp(query(WEB), now_utc)
    assert directory.asked == lookups


def test_malformed_name_is_rejected_even_if_its_kind_of_query_is_cached():
    client = Client(directory_with(1))
    assert [client.ask(name).rcode for name in (WEB, f"{'a' * 64}.{WEB}")] == ["NOERROR", "FORMERR"]


def test_response_that_depends_on_the_client_is_cached_by_subnet_or_else_by_source():
    directory, located = directory_with(1), []
    pool = directory.service("web", None)
    route = Route([RouteTarget(pool, "dc1", 1)], pool.stamp, client_group=str.encode)
    directory.routed_services = {"web"}
    directory.route = lambda _service, _tag, client: located.append(client) or route
    respond = Client(directory).responder.respond_udp
    for packet in query(WEB), query(WEB, opt=opt_record(512, options=SUBNET)):
        for source in ["10.0.0.1", "10.0.0.2"] * 2:
            respond(packet, NOW_UTC, source)
    assert located == ["10.0.0.1", "10.0.0.2", "10.1.2.0"]


def observed(directory, packets: list[bytes]) -> list[tuple]:
    """Return the calls of an observer that lets the responder count repeated queries."""

    def observe(name, rcode, client, repeats):
        calls.append((name, rcode, repeats))
        if repeats is not None:
            repeats[client] = 0

    calls = []
    core = Responder(directory, DnsConfig(), DnsCounters(), Random(1), observer=observe)
    for packet in packets:
        core.respond_udp(packet, NOW_UTC, "10.0.0.1")
    return calls


@pytest.mark.parametrize(("options", "client"), [(b"", "10.0.0.1"), (SUBNET, "10.1.2.0")])
def test_repeated_queries_are_counted_without_calling_the_observer(options, client):
    calls = observed(directory_with(1), [query(WEB, opt=opt_record(512, options=options))] * 5)
    assert [repeats for *_, repeats in calls] == [None, {client: 3}]


def test_observer_learns_of_cname_targets_and_of_names_without_instances():
    calls = observed(matrix.directory(), [query("db.service.consul"), query("_x.service.consul")])
    assert calls[1:] == [
        (wire_name("n1.node.consul"), NOERROR, None),
        (wire_name("_x.service.consul"), responder.NO_INSTANCES, None),
    ]


@pytest.mark.parametrize(("instances", "shortened"), [(3, 0), (4, 2)])
def test_shortened_responses_are_counted_with_and_without_the_cache(instances, shortened):
    client = Client(directory_with(instances))
    for _ in range(2):
        client.ask(WEB)
    assert client.counters.shortened == shortened


def test_rate_limited_garbage_is_counted_and_gets_no_response():
    client = Client(directory_with(0))
    assert client.responder.slip(query(WEB)[:20]) is None
    assert (client.counters.udp_queries, client.counters.rejected) == (1, {"question": 1})


@pytest.mark.parametrize("is_ready", [True, False], ids=["at once", "after the sync"])
@pytest.mark.parametrize(
    ("name", "config", "cached", "kind"),
    [
        ("db.service.consul", FORWARDING, None, Resolve),
        ("db.service.consul", FORWARDING, Resolution({}, NOERROR, ()), bytes),
        ("db.service.consul", DnsConfig(), Resolution({}, NOERROR, ()), bytes),
        ("99.0.0.10.in-addr.arpa", FORWARDING, None, Forward),
    ],
)
async def test_lookup_continues_with_the_recursors_if_needed(name, config, cached, kind, is_ready):
    directory = alias_directory()
    directory.is_ready = is_ready
    directory.set_ready(AsyncMock())
    recursors = cached and Mock(resolve_cached=lambda _: cached)
    core = Responder(directory, config, DnsCounters(), Random(1), recursors, observer=Mock())
    found = core.respond_udp(query(name), NOW_UTC)
    if not is_ready:
        directory.is_ready = True
        found = core.finish_look_up(found, await found.awaited.plan())
    assert isinstance(found, kind)


@pytest.mark.parametrize(("flags", "rcode"), [(0x0100, "NXDOMAIN"), (0, "NOERROR")])
def test_missing_foreign_target_is_nxdomain_only_if_recursion_was_desired(flags, rcode):
    core = Client(alias_directory(), FORWARDING).responder
    pending = core.respond_udp(query("db.service.consul", flags=flags), NOW_UTC)
    seen = decode(core.resume(pending, {}, now_utc=NOW_UTC, rcode=NXDOMAIN))
    assert (seen.rcode, "ra" in seen.flags) == (rcode, True)
