"""A name or recursor that does not answer must not hold up other queries."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from dnslib import DNSRecord

from dnsserver import RecursorConfig
from dnsserver.driver import recursion
from dnsserver.driver.recursion import DUPLICATES_MAX
from dnsserver.driver.slots import EvictedError, Slots
from tests.dnsserver.driver.recursors import (
    EXAMPLE,
    Forwarder,
    Recursor,
    records,
    silent,
)
from tests.support.patience import until

NEVER_S = 3600.0


@asynccontextmanager
async def forwarding(*recursors: Recursor, queries_max: int = 512):
    async with AsyncExitStack() as stack, asyncio.timeout(60):
        addresses = tuple([await one.start(stack) for one in recursors])
        forwarder = Forwarder(
            RecursorConfig(addresses=addresses, timeout_s=NEVER_S, queries_max=queries_max)
        )
        stack.push_async_callback(forwarder.close)
        yield forwarder


def unless_dead(packet: bytes) -> list[bytes]:
    return [] if b"dead" in packet else EXAMPLE(packet)


@pytest.mark.parametrize(
    "question",
    [lambda _: ("dead.test", 1), lambda n: ("dead.test", 300 + n), lambda n: (f"{n}.dead.test", 1)],
    ids=["retries", "types", "names below"],
)
async def test_unanswered_queries_are_bounded_and_leave_room(question, monkeypatch) -> None:
    monkeypatch.setattr(recursion, "WAITING_MAX", 16)
    async with forwarding(Recursor(unless_dead), queries_max=16) as forwarder:
        dead = [forwarder.ask(*question(number)) for number in range(100)]
        await until(lambda: sum(not one.done() for one in dead) <= 16 + DUPLICATES_MAX)
        assert {one.result().rcode for one in dead if one.done()} == {"SERVFAIL"}
        # Some of these must wait for an identical query.
        working = await asyncio.gather(*(forwarder.ask("www.example.com") for _ in range(10)))
        assert {one.rcode for one in working} == {"NOERROR"}


async def test_waiting_queries_share_the_cached_response() -> None:
    recursor = Recursor(EXAMPLE)
    async with forwarding(recursor, queries_max=DUPLICATES_MAX) as forwarder:
        seen = await asyncio.gather(*(forwarder.ask("www.example.com") for _ in range(600)))
        assert {one.rcode for one in seen} == {"NOERROR"}
        assert len(recursor.asked) == forwarder.counters.recursor_queries == DUPLICATES_MAX
        assert forwarder.counters.recursor_cache_hits == 600 - DUPLICATES_MAX


async def test_waiting_queries_do_not_fail_while_an_identical_one_may_succeed() -> None:
    recursor = SlowRecursor(b"www")
    async with forwarding(recursor) as forwarder:
        first, *others = [forwarder.ask("www.example.com") for _ in range(DUPLICATES_MAX + 1)]
        await until(lambda: len(recursor.asked) == DUPLICATES_MAX)
        first.cancel()
        await asyncio.wait([first])
        recursor.release()
        assert {one.rcode for one in await asyncio.gather(*others)} == {"NOERROR"}


async def test_new_operation_replaces_the_oldest_outside_the_reserved_half() -> None:
    slots = Slots(4)
    for _round in range(2):
        release = asyncio.Event()
        tasks = [asyncio.create_task(slots.run(release.wait)) for _ in range(6)]
        await asyncio.wait(tasks[2:4], timeout=60)
        release.set()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        assert [type(one) for one in results] == [bool, bool, *[EvictedError] * 2, bool, bool]


async def test_timeout_of_an_operation_is_not_an_eviction() -> None:
    async def time_out() -> None:
        raise TimeoutError

    with pytest.raises(TimeoutError):
        await Slots(1).run(time_out)


@pytest.mark.parametrize("code", [1, 3, 5])
async def test_error_without_a_question_moves_on_to_the_next_recursor(code: int) -> None:
    first = Recursor(lambda packet: [packet[:2] + bytes((0x81, code)) + bytes(8)])
    second = Recursor(records("www.example.com. 0 A 192.0.2.1"))
    async with forwarding(first, second) as forwarder:
        for _ in range(2):
            assert (await forwarder.ask("www.example.com")).answer
        assert len(first.asked) == len(second.asked) == 2


class SlowRecursor(Recursor):
    """Holds back its responses to the queries that contain `slow`, until `release`."""

    def __init__(self, slow: bytes) -> None:
        super().__init__(silent)
        self._slow = slow

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        super().datagram_received(data, addr)
        if self._slow not in data[12:]:
            self._answer(data, addr)

    def release(self) -> None:
        for data, addr in zip(self.asked, self.sources, strict=True):
            if self._slow in data[12:]:
                self._answer(data, addr)

    def _answer(self, data: bytes, addr: tuple[str, int]) -> None:
        name = DNSRecord.parse(data).q.qname
        respond = records(f"{name} 60 A 192.0.2.1\n{name} 60 AAAA 2001:db8::1")
        self._transport.sendto(respond(data)[0], addr)


@pytest.mark.parametrize("slow", [b"\0\0\x1c\0\1", b"\0\0\1\0\1"], ids=["AAAA", "A"])
async def test_srv_response_omits_a_late_address_type_until_it_is_cached(slow: bytes) -> None:
    recursor = SlowRecursor(slow)
    async with forwarding(recursor) as forwarder:
        seen = await forwarder.ask("db.service.consul", "SRV")
        assert (seen.rcode, len(seen.answer), len(seen.additional)) == ("NOERROR", 1, 1)
        recursor.release()
        await until(lambda: len(asyncio.all_tasks()) == 1)
        assert len((await forwarder.ask("db.service.consul", "SRV")).additional) == 2
        assert len(recursor.asked) == 2


async def test_srv_response_includes_an_address_type_that_arrives_in_time(monkeypatch) -> None:
    monkeypatch.setattr(recursion, "OPTIONAL_WAIT_S", NEVER_S)
    recursor = SlowRecursor(b"\0\0\x1c\0\1")
    async with forwarding(recursor) as forwarder:
        response = forwarder.ask("db.service.consul", "SRV")
        await until(lambda: len(recursor.asked) == 2)
        await asyncio.sleep(0.02)
        recursor.release()
        assert len((await response).additional) == 2


async def test_srv_response_waits_for_the_first_address_of_each_target(monkeypatch) -> None:
    monkeypatch.setattr(recursion, "OPTIONAL_WAIT_S", 0.001)
    recursor = SlowRecursor(b"slow")
    async with forwarding(recursor) as forwarder:
        node = forwarder.directory.nodes[0]
        forwarder.directory.add_instance(node, "db", 5432, address="slow.example.com")
        response = forwarder.ask("db.service.consul", "SRV")
        await until(lambda: len(recursor.asked) == 4)
        await asyncio.sleep(0.05)
        recursor.release()
        assert any(one.startswith("slow.") for one in (await response).additional)


@pytest.mark.parametrize("slow", [b"\0\0\x1c\0\1", b"db"], ids=["answered", "waiting"])
async def test_closing_ends_all_address_lookups(slow: bytes) -> None:
    recursor = SlowRecursor(slow)
    async with forwarding(recursor) as forwarder:
        response = forwarder.ask("db.service.consul", "SRV")
        await until(lambda: len(recursor.asked) == 2 and (slow == b"db" or response.done()))
        await forwarder.close()
        await until(lambda: len(asyncio.all_tasks()) == 1)
        assert not forwarder.counters.dropped
