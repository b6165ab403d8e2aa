"""Failover between Consul servers, without ever sending a write twice."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random

import pytest

from svcmesh.migration.coexistence import servers as module
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.server import ConsulUnreachableError
from svcmesh.migration.coexistence.servers import ConsulServers, ConsulSilentError
from tests.svcmesh.migration.coexistence.consul import Asked, StandIn, Told, consul, nobody

READ, WRITE = ConsulRequest("GET", "/v1/kv/a"), ConsulRequest("PUT", "/v1/kv/a", {}, b"1")


@pytest.fixture(autouse=True)
def _no_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "HOLD_S", 0.0)


async def fine(_: Asked) -> Told:
    return Told(b"true")


async def hang_up(_: Asked) -> Told:
    return Told(status=0)


async def refuse(_: Asked) -> Told:
    return Told(b"too many", 429)


async def say_ours(_: Asked) -> Told:
    return Told(b"This is a svcmesh agent, not a Consul server", 421)


def asking(*stand_ins: StandIn) -> ConsulServers:
    class InOrder(Random):
        def shuffle(self, x: object) -> None:
            pass

    return ConsulServers([one.address for one in stand_ins], InOrder())


def test_an_answer_has_status_headers_and_body_of_consuls() -> None:
    async def answer(_: Asked) -> Told:
        return Told(b"\xff\x00", 404, {"X-Consul-Index": "7", "X-Consul-Knownleader": "true"})

    async def main() -> None:
        async with consul(answer) as one:
            servers = asking(one)
            question = ConsulRequest("GET", "/v1/kv/a%2Fb?raw", {"X-Consul-Token": "t"})
            for _ in range(2):
                found = await servers.ask(question)
                assert (found.status, found.body) == (404, b"\xff\x00")
                assert found.headers == {"X-Consul-Index": "7", "X-Consul-Knownleader": "true"}
            assert one.asked[0].target == "/v1/kv/a%2Fb?raw"
            assert one.asked[0].headers["x-consul-token"] == "t"
            servers.close()

    asyncio.run(main())


@pytest.mark.parametrize("first", [hang_up, refuse, say_ours])
def test_a_read_goes_to_the_next_server(first: Callable[[Asked], Awaitable[Told]]) -> None:
    async def main() -> None:
        async with consul(first) as bad, consul(fine) as good:
            servers = asking(bad, good)
            assert (await servers.ask(READ)).body == b"true"
            assert (len(bad.asked), len(good.asked)) == (1, 1)
            servers.close()

    asyncio.run(main())


def test_a_write_that_may_have_been_done_is_not_sent_again() -> None:
    async def main() -> None:
        async with consul(hang_up) as bad, consul(fine) as good:
            servers = asking(bad, good)
            with pytest.raises(ConsulSilentError, match="has an unknown outcome"):
                await servers.ask(WRITE)
            assert good.asked == []
            servers.close()

    asyncio.run(main())


def test_a_write_that_cannot_have_been_done_goes_to_the_next_server() -> None:
    async def main() -> None:
        async with consul(refuse) as full, consul(fine) as good:
            servers = ConsulServers([await nobody(), full.address, good.address], Random(1))
            assert (await servers.ask(WRITE)).body == b"true"
            assert [one.body for one in good.asked] == [b"1"]
            servers.close()

    asyncio.run(main())


def test_who_has_failed_is_asked_last_for_a_while() -> None:
    async def main() -> None:
        async with consul(hang_up) as bad, consul(fine) as good:
            servers = asking(bad, good)
            await servers.ask(READ)
            for _ in range(3):
                assert (await servers.ask(WRITE)).body == b"true"
            assert len(bad.asked) == 1
            servers.close()

    asyncio.run(main())


def test_nobody_can_be_reached_when_all_have_come_over() -> None:
    async def main() -> None:
        async with consul(say_ours) as one:
            servers = asking(one)
            with pytest.raises(ConsulUnreachableError, match="now run svcmesh"):
                await servers.ask(WRITE)
            servers.close()

    asyncio.run(main())


def test_nobody_can_be_reached() -> None:
    async def main() -> None:
        servers = ConsulServers([await nobody()], Random())
        for question in (READ, WRITE):
            with pytest.raises(ConsulUnreachableError):
                await servers.ask(question)

    asyncio.run(main())


def test_servers_that_take_no_more_are_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "HOLD_S", 30.0)
    answers = [refuse, refuse, fine]

    async def main() -> None:
        async with consul(lambda asked: answers.pop(0)(asked)) as one:
            servers = asking(one)
            assert (await servers.ask(WRITE)).body == b"true"
            servers.close()

    asyncio.run(main())


def test_a_query_that_waits_hears_when_its_connection_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kept = list[object]()
    monkeypatch.setattr("svcmesh.migration.coexistence.server.keep_alive", kept.append)

    async def main() -> None:
        async with consul(fine) as one:
            servers = asking(one)
            await servers.ask(ConsulRequest("GET", "/?index=1", waits_s=60))
            assert len(kept) == 1
            servers.close()

    asyncio.run(main())


def test_many_questions_at_once_take_few_connections() -> None:
    async def main() -> None:
        async with consul(fine) as one:
            servers = asking(one)
            await asyncio.gather(*(servers.ask(READ) for _ in range(40)))
            assert len(one.asked) == 40
            assert one.connections < 10
            servers.close()

    asyncio.run(main())


def test_a_slow_server_has_the_next_one_asked_as_well(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SLOW_S", 0.01)

    async def never(_: Asked) -> Told:
        await asyncio.Event().wait()
        raise AssertionError

    async def main() -> None:
        async with consul(never) as slow, consul(fine) as good:
            servers = asking(slow, good)
            assert (await servers.ask(READ)).body == b"true"
            assert len(slow.asked) == 1
            servers.close()

    asyncio.run(main())


def test_a_host_that_failed_is_not_waited_for() -> None:
    async def main() -> None:
        begun = asyncio.Event()

        async def never(_: Asked) -> Told:
            begun.set()
            await asyncio.Event().wait()
            raise AssertionError

        async with consul(never) as dead:
            servers = asking(dead)
            waiting = asyncio.create_task(
                servers.ask(ConsulRequest("GET", "/?index=1", waits_s=60))
            )
            await begun.wait()
            servers.drop(dead.address.host)
            with pytest.raises(ConsulUnreachableError):
                await waiting

    asyncio.run(main())


@pytest.mark.parametrize("leader", [b'"10.0.0.2:8300"', b'""'])
def test_a_server_that_is_cut_off_does_not_speak_for_the_others(leader: bytes) -> None:
    async def none(_: Asked) -> Told:
        return Told(b'""')

    async def other(_: Asked) -> Told:
        return Told(leader)

    async def main() -> None:
        async with consul(none) as cut_off, consul(hang_up) as ended, consul(other) as last:
            servers = asking(cut_off, ended, last)
            assert await servers.know_leader() is (leader != b'""')
            servers.close()

    asyncio.run(main())
