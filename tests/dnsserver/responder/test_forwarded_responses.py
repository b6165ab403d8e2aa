"""What clients get from recursors, whether or not it was cached: order, EDNS0 and TTLs."""

import time
from collections import Counter

import pytest
from dnslib import DNSRecord

from dnsserver.driver.clock import ElapsedClock
from tests.dnsserver.driver.recursors import (
    EXAMPLE,
    LONG,
    Recursor,
    alias_directory,
    rcode,
    records,
    run,
)
from tests.dnsserver.fakes import decode, opt_record, query
from tests.dnsserver.responder.cacheable_directory import CacheableDirectory
from tests.dnsserver.responder.edns import SUBNET, with_opt
from tests.dnsserver.sockets import ask_udp

NAME = "www.example.com"
COOKIE = b"\0\x0a\0\x08cookie!!"
SCOPED = SUBNET[:7] + b"\x10" + SUBNET[8:]


async def ask(address, packet: bytes) -> bytes:
    [(response, _)] = await ask_udp(address, packet)
    return response


def adding(opt: bytes, respond=EXAMPLE):
    return lambda packet: [with_opt(bytes(respond(packet)[0]), opt)]


class Clocks:
    """Replaces the wall clock and the clock that counts from boot."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.wall_s, self.boot_s = 1_800_000_000.0, 500.0
        monkeypatch.setattr(time, "time", lambda: self.wall_s)
        monkeypatch.setattr(time, "clock_gettime", lambda _: self.boot_s)

    def advance(self, seconds: float) -> None:
        self.wall_s += seconds
        self.boot_s += seconds


@pytest.mark.parametrize(
    ("name", "type_"),
    [("db.example.com", "A"), ("db.service.consul", "A"), ("db.service.consul", "SRV")],
)
def test_each_cached_address_comes_first_and_cnames_stay_in_order(name: str, type_: str) -> None:
    chain = "db.example.com. 300 CNAME x.example.net.\nx.example.net. 300 CNAME y.example.net.\n"
    addresses = [f"192.0.2.{number}" for number in range(5)]
    recursor = Recursor(records(chain + "\n".join(f"y.example.net. 300 A {a}" for a in addresses)))

    async def scenario(_, address) -> None:
        first = set()
        for _ in range(100):
            seen = DNSRecord.parse(await ask(address, query(name, type_)))
            data = [str(one.rdata) for one in (seen.ar if type_ == "SRV" else seen.rr)]
            at = data.index("x.example.net.")
            assert data[at + 1] == "y.example.net."
            first.add(data[at + 2])
        assert first == set(addresses)

    run(scenario, recursor, directory=alias_directory(), has_cache=True)


def test_addresses_beyond_the_decoding_limit_are_used_in_turn(monkeypatch) -> None:
    clocks = Clocks(monkeypatch)
    many = records("\n".join(f"db.example.com. 300 A 192.0.2.{number}" for number in range(70)))

    async def scenario(_, address) -> None:
        seen = Counter()
        for _ in range(20):
            clocks.advance(1)
            packet = query("db.service.consul", opt=opt_record(4096))
            seen.update(decode(await ask(address, packet)).answer)
        assert len(seen) == 1 + 70

    run(scenario, Recursor(many), directory=alias_directory(), has_cache=True)


def test_miss_hit_and_truncated_response_have_the_same_opt_record() -> None:
    recursor = Recursor(adding(opt_record(4096, options=COOKIE + SCOPED), records(LONG)))

    async def scenario(_, address) -> None:
        for size, flags in (1400, "qr rd ra"), (1400, "qr rd ra"), (600, "qr tc rd ra"):
            opt = opt_record(size, do=True, options=COOKIE + SUBNET)
            seen = decode(await ask(address, query(NAME, opt=opt)))
            assert (seen.flags, seen.opt) == (flags, (size, 0x8000, SCOPED))
        assert len(recursor.asked) == 2

    run(scenario, recursor, has_cache=True)


def test_response_has_an_opt_record_exactly_if_the_query_has() -> None:
    recursor = Recursor(EXAMPLE)

    async def scenario(_, address) -> None:
        assert decode(await ask(address, query(NAME, opt=opt_record(1232)))).opt == (1232, 0, b"")
        recursor.respond_udp = adding(opt_record(4096))
        assert decode(await ask(address, query(NAME))).opt is None

    run(scenario, recursor)


def test_recursor_gets_all_but_the_options_of_the_clients_hop() -> None:
    recursor, unknown, padding = Recursor(EXAMPLE), b"\xfd\xe9\0\1x", b"\0\x0c\0\2\0\0"

    def packet(options: bytes) -> bytes:
        return query(
            "www.Example.com", flags=0x0130, opt=opt_record(1232, do=True, options=options)
        )

    async def scenario(_, address) -> None:
        await ask(address, packet(COOKIE + SUBNET + unknown + padding))
        assert [asked[2:] for asked in recursor.asked] == [packet(SUBNET + unknown)[2:]]

    run(scenario, recursor)


def test_signed_exchange_is_relayed_unchanged() -> None:
    signature = b"\0\0\xfa\0\xff\0\0\0\0\0\0"
    packet = query(NAME, opt=opt_record(1232, options=COOKIE), counts=(1, 0, 0, 2), rest=signature)
    recursor = Recursor(lambda asked: [asked[:2] + b"\x85\x00" + asked[4:]])

    async def scenario(_, address) -> None:
        assert await ask(address, packet) == packet[:2] + b"\x85\x00" + packet[4:]

    run(scenario, recursor)


BADVERS = b"\0\0\x29\x10\0\1\0\0\0\0\0"


def test_extended_response_code_is_kept_but_not_cached() -> None:
    recursor = Recursor(adding(BADVERS))

    async def scenario(_, address) -> None:
        for _ in range(2):
            seen = decode(await ask(address, query(NAME, opt=opt_record(1232))))
            assert seen.opt == (1232, 1 << 24, b"")
        assert decode(await ask(address, query(NAME))).rcode == "SERVFAIL"
        assert len(recursor.asked) == 3

    run(scenario, recursor, has_cache=True)


def test_next_recursor_is_tried_after_an_extended_response_code() -> None:
    async def scenario(_, address) -> None:
        assert decode(await ask(address, query(NAME, opt=opt_record(1232)))).opt == (1232, 0, b"")

    run(scenario, Recursor(adding(BADVERS)), Recursor(EXAMPLE))


def test_response_for_another_subnet_is_ignored() -> None:
    other = adding(opt_record(512, options=SUBNET[:-1] + b"\3"), records(f"{NAME}. 9 A 1.1.1.1"))

    async def scenario(_, address) -> None:
        seen = decode(await ask(address, query(NAME, opt=opt_record(1232, options=SUBNET))))
        assert seen.answer == [f"{NAME}. 300 IN A 192.0.2.1"]

    run(scenario, Recursor(lambda packet: other(packet) + EXAMPLE(packet)))


@pytest.mark.parametrize("type_", ["A", "SRV"])
def test_outside_record_has_the_lower_of_its_remaining_ttl_and_the_services(
    type_: str, monkeypatch
) -> None:
    clocks = Clocks(monkeypatch)
    chain = records("db.example.com. 300 CNAME x.example.net.\nx.example.net. 5 A 192.0.2.7")

    async def scenario(_, address) -> None:
        for wait_s, ttl_s in (0, 5), (0, 5), (2, 3), (2.5, 1), (0.5, 5):
            clocks.advance(wait_s)
            seen = decode(await ask(address, query("db.service.consul", type_)))
            assert {*seen.answer, *seen.additional} >= {
                "db.example.com. 60 IN CNAME x.example.net.",
                f"x.example.net. {ttl_s} IN A 192.0.2.7",
            }

    run(scenario, Recursor(chain), directory=alias_directory(), has_cache=True, service_ttl_s=60)


def test_forwarded_ttl_counts_down_each_second(monkeypatch) -> None:
    clocks = Clocks(monkeypatch)

    async def scenario(_, address) -> None:
        for wait_s, ttl_s in (0, 300), (0.75, 300), (0, 300), (0.25, 299), (298, 1), (1, 300):
            clocks.advance(wait_s)
            assert decode(await ask(address, query(NAME))).answer == [
                f"{NAME}. {ttl_s} IN A 192.0.2.1"
            ]

    run(scenario, Recursor(EXAMPLE), has_cache=True)


@pytest.mark.parametrize("name", [NAME, "ext.node.consul"])
@pytest.mark.parametrize("boot_s", [28_800, 0], ids=["suspend", "paused virtual machine"])
def test_cached_response_expires_during_a_suspend(name: str, boot_s: int, monkeypatch) -> None:
    clocks, recursor = Clocks(monkeypatch), Recursor(EXAMPLE)

    async def scenario(_, address) -> None:
        for _ in range(3):
            await ask(address, query(name))
        clocks.wall_s += 28_800
        clocks.boot_s += boot_s
        await ask(address, query(name))
        assert len(recursor.asked) == 2

    run(scenario, recursor, directory=alias_directory(), has_cache=True)


def test_elapsed_time_counts_a_step_forward_once_and_ignores_a_step_back(monkeypatch) -> None:
    clocks = Clocks(monkeypatch)
    clock = ElapsedClock()
    started, seen = clock.now(), []
    for step_s in 100, 0, -3600, 10:
        clocks.advance(1)
        clocks.wall_s += step_s
        seen.append(clock.now() - started)
    assert seen == [101, 102, 103, 114]


def test_response_is_complete_up_to_the_clients_exact_size_limit() -> None:
    recursor = Recursor(records(LONG))

    async def scenario(server, address) -> None:
        size = len(await ask(address, query(NAME, opt=opt_record(4096))))
        assert len(await ask(address, query(NAME, opt=opt_record(size)))) == size
        assert len(recursor.asked) == 1
        server.clear_recursor_cache()
        assert len(await ask(address, query(NAME, opt=opt_record(size)))) == size
        assert "tc" in decode(await ask(address, query(NAME, opt=opt_record(size - 1)))).flags

    run(scenario, recursor, has_cache=True)


def test_reused_response_for_a_host_name_rotates_and_counts_down(monkeypatch) -> None:
    clocks = Clocks(monkeypatch)
    recursor = Recursor(
        records(f"{NAME}. 9 A 192.0.2.1\n{NAME}. 9 A 192.0.2.2\n{NAME}. 9 AAAA ::1")
    )

    async def scenario(server, address) -> None:
        for ttl_s in 9, 8:
            seen = [
                DNSRecord.parse(await ask(address, query("db.node.consul", "ANY"))).rr[1]
                for _ in range(10)
            ]
            assert {(str(one.rdata), one.ttl) for one in seen} == {
                ("192.0.2.1", ttl_s),
                ("192.0.2.2", ttl_s),
            }
            clocks.advance(1)
        # Once a second, for each address type.
        assert server.counters.recursor_cache_hits == 4

    run(scenario, recursor, directory=CacheableDirectory(), has_cache=True)


def test_refusal_of_the_last_recursor_becomes_servfail() -> None:
    async def scenario(_, address) -> None:
        assert decode(await ask(address, query(NAME, opt=opt_record(1232)))).rcode == "SERVFAIL"

    run(scenario, Recursor(rcode(5)))
