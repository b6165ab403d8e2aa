"""The cache of recursor responses."""

import asyncio
from itertools import repeat
from random import Random
from unittest.mock import Mock

import pytest
from dnslib import RR, DNSRecord

from dnsserver import DnsServer
from dnsserver.config import DnsConfig, RecursorConfig
from dnsserver.counters import DnsCounters
from dnsserver.responder import recursor_cache
from dnsserver.responder import responder as responder_module
from dnsserver.responder.pending import CachedRecursors, Resolution
from dnsserver.responder.recursor_cache import RecursorCache, cache_key
from dnsserver.responder.recursor_reply import read_reply_untrusted
from dnsserver.responder.responder import Responder
from dnsserver.wire.query import decode_query_untrusted
from tests.dnsserver.driver.recursors import EXAMPLE, Recursor, negative, run
from tests.dnsserver.fakes import FakeDirectory, Seen, decode, opt_record, query
from tests.dnsserver.responder.cacheable_directory import NAME, CacheableDirectory
from tests.dnsserver.sockets import ask_udp, framed, read_framed

WWW = query(NAME)
ADDRESS = f"{NAME}. 300 A 192.0.2.1"
ALIAS = f"{NAME}. 300 CNAME other.example.com."
SUBNET = b"\0\x08\0\7\0\1\x18\0\x0a\1\2"


def soa(ttl_s: int, minimum_s: int) -> str:
    return f"example.com. {ttl_s} SOA ns.example.com. h.example.com. 1 2 3 4 {minimum_s}"


def reply(answer: str = "", authority: str = "", *, to: bytes = WWW, **header: int) -> bytes:
    record = DNSRecord.parse(to).reply()
    record.add_answer(*RR.fromZone(answer))
    record.add_auth(*RR.fromZone(authority))
    for name, value in header.items():
        setattr(record.header, name, value)
    return bytes(record.pack())


class Cache:
    """A cache with a manual clock, which takes packets."""

    def __init__(self) -> None:
        self.now = 100.0
        self.entries = RecursorCache(lambda: self.now)

    def put(self, packet: bytes, response: bytes) -> None:
        asked = decode_query_untrusted(packet)
        if (key := cache_key(asked, packet)) is not None:
            self.entries.put(key, read_reply_untrusted(response, 0x1234, asked))

    def get(self, packet: bytes) -> Seen | None:
        asked = decode_query_untrusted(packet)
        key = cache_key(asked, packet)
        entry = None if key is None else self.entries.get(key)
        return None if entry is None else decode(entry.reply.encode(asked))


def test_cached_response_has_the_clients_question_and_reduced_ttls() -> None:
    cache = Cache()
    cache.put(WWW, reply(ADDRESS))
    cache.now += 7.5
    seen = cache.get(query("WWW.example.com"))
    assert seen is not None
    assert (seen.flags, seen.answer) == ("qr rd ra", ["WWW.example.com. 293 IN A 192.0.2.1"])


@pytest.mark.parametrize(
    ("response", "lifetime_s"),
    [
        (reply(ADDRESS), 300),
        (reply(f"{ALIAS}\nother.example.com. 20 A 192.0.2.1"), 20),
        (reply(f"{NAME}. 86400 A 192.0.2.1"), 3600),
        (reply("", soa(300, 300), rcode=3), 60),
        (reply("", soa(300, 10)), 10),
        (reply("", soa(5, 300)), 5),
        (reply(ALIAS, soa(300, 300)), 60),
        (reply(ALIAS), 0),
        (reply(rcode=3), 0),
        (reply("", "example.com. 300 NS ns.example.com."), 0),
        (reply(f"{NAME}. 0 A 192.0.2.1"), 0),
        (reply(f"{NAME}. {2**31} A 192.0.2.1"), 0),
        (reply(ADDRESS, tc=1), 0),
        (reply("", soa(300, 300), rcode=2), 0),
        (reply(ADDRESS, rcode=3), 0),
        (reply(ADDRESS, soa(300, 300), rcode=3), 60),
        (reply(ADDRESS, soa(300, 10)), 300),
        (reply(soa(300, 300)), 0),
        (reply("", ADDRESS), 0),
        (reply("", f'{NAME}. 300 TXT "{"x" * 30}"'), 0),
        (reply()[:8] + b"\0\0\0\1" + reply("", soa(300, 300))[12:], 0),
        (reply()[:8] + b"\0\1\0\0" + WWW[12:] + b"\0\0\6\0\1\0\0\0\5\0\x14" + b"\1" * 20, 0),
    ],
)
def test_lifetime_of_a_response(response: bytes, lifetime_s: int) -> None:
    cache = Cache()
    cache.put(WWW, response)
    if lifetime_s:
        cache.now += lifetime_s - 0.5
        assert cache.get(WWW) is not None
        cache.now += 0.5
    assert cache.get(WWW) is None


@pytest.mark.parametrize(
    "other",
    [
        query(NAME, "AAAA"),
        query(NAME, class_=3),
        query(NAME, flags=0x0000),
        query(NAME, flags=0x0110),
        query(NAME, flags=0x0120),
        query(NAME, opt=opt_record(1232, do=True)),
        query(NAME, opt=opt_record(1232, options=SUBNET)),
        query(NAME, opt=opt_record(1232, options=b"\xfd\xe9\0\1x")),
        query(NAME, counts=(1, 0, 0, 1), rest=b"\0\0\xfa\0\xff\0\0\0\0\0\0"),
    ],
)
def test_query_with_other_flags_or_options_does_not_share_a_response(other: bytes) -> None:
    for stored, asked in (WWW, other), (other, WWW):
        cache = Cache()
        plain = WWW[:12] + decode_query_untrusted(stored).question
        cache.put(stored, reply(f"{ADDRESS}\n{NAME}. 300 AAAA ::1", to=plain))
        assert cache.get(asked) is None


def test_subnet_scope_is_kept_but_a_cookie_is_not() -> None:
    scoped = SUBNET[:7] + b"\x10" + SUBNET[8:]
    response = reply(ADDRESS) + opt_record(4096, options=b"\0\x0a\0\x08cookie!!" + scoped)
    cache = Cache()
    cache.put(
        query(NAME, opt=opt_record(1232, options=SUBNET + b"\0\x0a\0\x08cookie!!")),
        response[:11] + b"\1" + response[12:],
    )
    seen = cache.get(query(NAME, opt=opt_record(1400, options=SUBNET)))
    assert seen is not None
    assert seen.opt == (1400, 0, scoped)
    assert cache.get(query(NAME, opt=opt_record(1232, options=SUBNET[:-1] + b"\3"))) is None


def test_least_recently_used_response_is_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recursor_cache, "CACHE_BYTES_MAX", 2000)
    cache = Cache()
    packets = [query(f"n{number}.example.com") for number in range(3)]
    for packet in packets:
        cache.put(packet, reply(ADDRESS, to=packet))
        cache.get(packets[0])
    assert [cache.get(packet) is not None for packet in packets] == [True, False, True]


def test_entry_says_how_long_its_ttls_stay_unchanged() -> None:
    cache, key = Cache(), cache_key(decode_query_untrusted(WWW), WWW)
    cache.put(WWW, reply(ADDRESS))
    cache.now += 7.25
    assert cache.entries.get(key).unchanged_s == 0.75


def test_replacing_a_response_frees_its_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recursor_cache, "CACHE_BYTES_MAX", 2000)
    cache, other = Cache(), query("n1.example.com")
    cache.put(other, reply(ADDRESS, to=other))
    for _ in range(10):
        cache.put(WWW, reply(ADDRESS))
    assert cache.get(other) is not None
    assert cache.get(WWW) is not None


def test_expired_response_frees_its_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recursor_cache, "CACHE_BYTES_MAX", 2000)
    cache, old, new = Cache(), query("n1.example.com"), query("n2.example.com")
    cache.put(old, reply(ADDRESS, to=old))
    cache.put(WWW, reply(f"{NAME}. 1 A 192.0.2.1"))
    cache.now += 1
    assert cache.get(WWW) is None
    cache.put(new, reply(ADDRESS, to=new))
    assert cache.get(old) is not None


@pytest.mark.parametrize(
    "large",
    [ADDRESS + f"\n{ADDRESS}" * 7, f"{ADDRESS}\n{NAME}. 300 TXT " + f'"{"x" * 250}" ' * 3],
    ids=["many records", "long record"],
)
def test_large_response_displaces_several(large: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recursor_cache, "CACHE_BYTES_MAX", 2200)
    cache, packets = Cache(), [query("n1.example.com"), query("n2.example.com")]
    for packet in packets:
        cache.put(packet, reply(ADDRESS, to=packet))
    cache.put(WWW, reply(large))
    assert [cache.get(one) is not None for one in (*packets, WWW)] == [False, False, True]


@pytest.mark.parametrize(
    "packet", [query(NAME, "AXFR"), query(NAME, "IXFR"), query(NAME, flags=0x2000)]
)
def test_transfers_and_notifications_are_not_cacheable(packet: bytes) -> None:
    assert cache_key(decode_query_untrusted(packet), packet) is None


def test_response_to_any_is_cached_whatever_its_types() -> None:
    cache, packet = Cache(), query(NAME, "ANY")
    cache.put(packet, reply(ADDRESS, to=packet))
    assert cache.get(packet) is not None


def test_repeated_name_reaches_the_recursor_once() -> None:
    recursor, directory = Recursor(EXAMPLE), FakeDirectory()
    directory.add_node("db", NAME)

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        for packet in WWW, WWW, query("db.node.consul"):
            [(response, _)] = await ask_udp(address, packet)
            assert decode(response).answer[-1].endswith(" A 192.0.2.1")
        reader, writer = await asyncio.open_connection(*address)
        writer.write(framed(WWW))
        assert len(decode(await read_framed(reader)).answer) == 1
        writer.close()
        assert (len(recursor.asked), recursor.asked_tcp) == (1, [])
        assert server.counters.recursor_cache_hits == 3

    run(scenario, recursor, directory=directory, has_cache=True)


@pytest.mark.parametrize(
    "packet", [query("", "NS"), query("loop-0123456789abcdef.loop-0123456789abcdef")]
)
def test_probes_are_not_cached(packet: bytes) -> None:
    recursor = Recursor(negative(3))

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        for _ in range(2):
            await ask_udp(address, packet)
        assert len(recursor.asked) == 2

    run(scenario, recursor, has_cache=True)


def test_cached_response_that_is_too_large_for_the_client_is_not_used() -> None:
    many = "\n".join(f"{NAME}. 300 A 192.0.2.{number}" for number in range(40))
    recursor = Recursor(lambda packet: [reply(many, to=packet)])

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        await ask_udp(address, query(NAME, opt=opt_record(1232)))
        [(response, _)] = await ask_udp(address, WWW)
        assert "tc" in decode(response).flags

    run(scenario, recursor, has_cache=True)


def test_clearing_the_cache_makes_the_next_query_reach_the_recursor() -> None:
    recursor = Recursor(EXAMPLE)

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        for _ in range(3):
            await ask_udp(address, WWW)
        server.clear_recursor_cache()
        for _ in range(2):
            await ask_udp(address, WWW)
        assert len(recursor.asked) == 2

    run(scenario, recursor, has_cache=True)


def test_registered_address_takes_precedence_over_its_cached_reverse_name() -> None:
    directory, packet = FakeDirectory(), query("1.0.0.10.in-addr.arpa", "PTR")

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        await ask_udp(address, packet)
        directory.add_node("n1", "10.0.0.1")
        [(response, _)] = await ask_udp(address, packet)
        assert decode(response).rcode == "NOERROR"

    run(scenario, Recursor(negative(3)), directory=directory, has_cache=True)


def test_cached_cname_response_follows_the_directory_and_the_recursor_cache() -> None:
    recursor, directory, packet = Recursor(EXAMPLE), CacheableDirectory(), query("db.node.consul")

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        for _ in range(3):
            await ask_udp(address, packet)
        server.clear_recursor_cache()
        for _ in range(3):
            await ask_udp(address, packet)
        assert len(recursor.asked) == 2
        directory.nodes.clear()
        directory.add_node("db", "10.0.0.9")
        directory.stamp.is_current = False
        [(response, _)] = await ask_udp(address, packet)
        assert decode(response).answer == ["db.node.consul. 0 IN A 10.0.0.9"]

    run(scenario, recursor, directory=directory, has_cache=True)


def test_cname_response_is_reused_only_while_the_recursors_records_are_unchanged() -> None:
    directory, recursors = CacheableDirectory(), Mock(CachedRecursors)
    recursors.resolve_cached.return_value = Resolution({}, 0, (), unchanged_s=0.5)
    config = DnsConfig(recursors=RecursorConfig(addresses=(("127.0.0.1", 53),)))
    responder = Responder(directory, config, DnsCounters(), Random(1), recursors)
    lookups = []
    for now_utc in 100.0, 100.4, 100.5, 50.0:
        responder.respond_udp(query("db.node.consul"), now_utc)
        lookups.append(recursors.resolve_cached.call_count)
    assert lookups == [1, 1, 2, 3]


def test_forwarded_response_is_reused_only_until_its_ttls_count_down() -> None:
    cached = reply(ADDRESS)[2:12], repeat(reply(ADDRESS)[len(WWW) :]), 0.5
    look_up, recursors = Mock(return_value=cached), Mock(CachedRecursors)
    recursors.responses_like.return_value = look_up
    config = DnsConfig(recursors=RecursorConfig(addresses=(("127.0.0.1", 53),)))
    responder = Responder(FakeDirectory(), config, DnsCounters(), Random(1), recursors)
    lookups = []
    for now_utc in 100.0, 100.0, 100.4, 100.5, 50.0:
        assert responder.respond_udp(WWW, now_utc) == reply(ADDRESS)
        lookups.append(look_up.call_count)
    assert lookups == [1, 2, 2, 3, 4]


@pytest.mark.parametrize(
    ("records_bytes", "others", "is_reused"), [(16, 1, True), (16, 3, False), (20_000, 0, False)]
)
def test_memory_for_reused_responses_is_bounded(
    records_bytes: int, others: int, is_reused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(responder_module, "CACHE_BYTES_MAX", 3 * responder_module.REPLY_BYTES_MIN)
    look_up = Mock(return_value=(bytes(10), repeat(bytes(records_bytes)), 1.0))
    recursors = Mock(CachedRecursors, **{"responses_like.return_value": look_up})
    config = DnsConfig(recursors=RecursorConfig(addresses=(("127.0.0.1", 53),)))
    responder = Responder(FakeDirectory(), config, DnsCounters(), Random(1), recursors)
    for packet in WWW, WWW, *(query(f"{number}.example.com") for number in range(others)):
        responder.respond_tcp(packet, 100.0)
    look_up.reset_mock()
    responder.respond_tcp(WWW, 100.0)
    assert look_up.called != is_reused


def test_response_without_a_lifetime_does_not_displace_a_cached_one() -> None:
    cache = Cache()
    cache.put(WWW, reply(ADDRESS))
    cache.put(WWW, reply(f"{NAME}. 0 A 192.0.2.1"))
    assert cache.get(WWW) is not None
