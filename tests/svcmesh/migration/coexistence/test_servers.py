"""Failover between Consul servers, without ever sending a write twice."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random

import pytest

from svcmesh.migration.coexistence import servers as module
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.server import ConsulUnreachableError
from svcmesh.migration.coexistence.servers import ConsulOutcomeUnknownError, ConsulServers
from tests.support.builders import new_consul_servers
from tests.svcmesh.migration.coexistence.consul import (
    FakeConsul,
    FakeRequest,
    FakeResponse,
    closed_address,
    consul,
)

READ, WRITE = ConsulRequest("GET", "/v1/kv/a"), ConsulRequest("PUT", "/v1/kv/a", {}, b"1")


@pytest.fixture(autouse=True)
def _no_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "HOLD_S", 0.0)


async def fine(_: FakeRequest) -> FakeResponse:
    return FakeResponse(b"true")


async def hang_up(_: FakeRequest) -> FakeResponse:
    return FakeResponse(status=0)


async def refuse(_: FakeRequest) -> FakeResponse:
    return FakeResponse(b"too many", 429)


async def misdirected(_: FakeRequest) -> FakeResponse:
    return FakeResponse(b"This is a svcmesh agent, not a Consul server", 421)


def client_for(*fakes: FakeConsul) -> ConsulServers:
    class InOrder(Random):
        def shuffle(self, x: object) -> None:
            pass

    return new_consul_servers([one.address for one in fakes], InOrder())


def test_response_has_consuls_status_headers_and_body() -> None:
    async def answer(_: FakeRequest) -> FakeResponse:
        return FakeResponse(
            b"\xff\x00", 404, {"X-Consul-Index": "7", "X-Consul-Knownleader": "true"}
        )

    async def main() -> None:
        async with consul(answer) as one:
            servers = client_for(one)
            request = ConsulRequest("GET", "/v1/kv/a%2Fb?raw", {"X-Consul-Token": "t"})
            for _ in range(2):
                found = await servers.send(request)
                assert (found.status, found.body) == (404, b"\xff\x00")
                assert found.headers == {"X-Consul-Index": "7", "X-Consul-Knownleader": "true"}
            assert one.requests[0].target == "/v1/kv/a%2Fb?raw"
            assert one.requests[0].headers["x-consul-token"] == "t"
            servers.close()

    asyncio.run(main())


@pytest.mark.parametrize("first", [hang_up, refuse, misdirected])
def test_read_fails_over_to_the_next_server(
    first: Callable[[FakeRequest], Awaitable[FakeResponse]],
) -> None:
    async def main() -> None:
        async with consul(first) as bad, consul(fine) as good:
            servers = client_for(bad, good)
            assert (await servers.send(READ)).body == b"true"
            assert (len(bad.requests), len(good.requests)) == (1, 1)
            servers.close()

    asyncio.run(main())


def test_write_with_unknown_outcome_is_not_retried() -> None:
    async def main() -> None:
        async with consul(hang_up) as bad, consul(fine) as good:
            servers = client_for(bad, good)
            with pytest.raises(ConsulOutcomeUnknownError, match="has an unknown outcome"):
                await servers.send(WRITE)
            assert good.requests == []
            servers.close()

    asyncio.run(main())


def test_write_that_was_not_applied_fails_over() -> None:
    async def main() -> None:
        async with consul(refuse) as full, consul(fine) as good:
            servers = new_consul_servers(
                [await closed_address(), full.address, good.address], Random(1)
            )
            assert (await servers.send(WRITE)).body == b"true"
            assert [one.body for one in good.requests] == [b"1"]
            servers.close()

    asyncio.run(main())


def test_failed_server_is_tried_last() -> None:
    async def main() -> None:
        async with consul(hang_up) as bad, consul(fine) as good:
            servers = client_for(bad, good)
            await servers.send(READ)
            for _ in range(3):
                assert (await servers.send(WRITE)).body == b"true"
            assert len(bad.requests) == 1
            servers.close()

    asyncio.run(main())


def test_request_fails_if_all_servers_are_migrated() -> None:
    async def main() -> None:
        async with consul(misdirected) as one:
            servers = client_for(one)
            with pytest.raises(ConsulUnreachableError, match="now run svcmesh"):
                await servers.send(WRITE)
            servers.close()

    asyncio.run(main())


@pytest.mark.parametrize("answers", [(refuse, misdirected), (misdirected, refuse)])
async def test_overloaded_server_is_not_reported_as_migrated(
    answers: tuple[Callable[[FakeRequest], Awaitable[FakeResponse]], ...],
) -> None:
    async with consul(answers[0]) as first, consul(answers[1]) as second:
        servers = client_for(first, second)
        with pytest.raises(ConsulUnreachableError, match=r"^connection limit reached: too many$"):
            await servers.send(WRITE)
        servers.close()


def test_request_fails_if_no_server_is_reachable() -> None:
    async def main() -> None:
        servers = new_consul_servers([await closed_address()], Random())
        for request in (READ, WRITE):
            with pytest.raises(ConsulUnreachableError):
                await servers.send(request)

    asyncio.run(main())


def test_request_is_retried_after_429(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "HOLD_S", 30.0)
    answers = [refuse, refuse, fine]

    async def main() -> None:
        async with consul(lambda request: answers.pop(0)(request)) as one:
            servers = client_for(one)
            assert (await servers.send(WRITE)).body == b"true"
            servers.close()

    asyncio.run(main())


def test_blocking_query_enables_tcp_keepalive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sockets = list[object]()
    monkeypatch.setattr("svcmesh.migration.coexistence.server.keep_alive", sockets.append)

    async def main() -> None:
        async with consul(fine) as one:
            servers = client_for(one)
            await servers.send(ConsulRequest("GET", "/?index=1", waits_s=60))
            assert len(sockets) == 1
            servers.close()

    asyncio.run(main())


def test_concurrent_requests_reuse_few_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    connect = asyncio.BaseEventLoop.create_connection

    async def connect_slowly(*args, **options):
        """Take longer than a request, as a TLS handshake does."""
        await asyncio.sleep(0.05)
        return await connect(*args, **options)

    monkeypatch.setattr(asyncio.BaseEventLoop, "create_connection", connect_slowly)

    async def main() -> None:
        async with consul(fine) as one:
            servers = client_for(one)
            await asyncio.gather(*(servers.send(READ) for _ in range(40)))
            assert len(one.requests) == 40
            assert one.connections < 10
            servers.close()

    asyncio.run(main())


def test_slow_read_is_also_sent_to_the_next_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SLOW_S", 0.01)

    async def never(_: FakeRequest) -> FakeResponse:
        await asyncio.Event().wait()
        raise AssertionError

    async def main() -> None:
        async with consul(never) as slow, consul(fine) as good:
            servers = client_for(slow, good)
            assert (await servers.send(READ)).body == b"true"
            assert len(slow.requests) == 1
            servers.close()

    asyncio.run(main())


def test_dropping_a_host_fails_its_blocking_query() -> None:
    async def main() -> None:
        begun = asyncio.Event()

        async def never(_: FakeRequest) -> FakeResponse:
            begun.set()
            await asyncio.Event().wait()
            raise AssertionError

        async with consul(never) as dead:
            servers = client_for(dead)
            waiting = asyncio.create_task(
                servers.send(ConsulRequest("GET", "/?index=1", waits_s=60))
            )
            await begun.wait()
            servers.drop(dead.address.host)
            with pytest.raises(ConsulUnreachableError):
                await waiting

    asyncio.run(main())


@pytest.mark.parametrize("leader", [b'"10.0.0.2:8300"', b'""'])
def test_leader_check_ignores_partitioned_servers(leader: bytes) -> None:
    async def none(_: FakeRequest) -> FakeResponse:
        return FakeResponse(b'""')

    async def other(_: FakeRequest) -> FakeResponse:
        return FakeResponse(leader)

    async def main() -> None:
        async with consul(none) as cut_off, consul(hang_up) as ended, consul(other) as last:
            servers = client_for(cut_off, ended, last)
            assert await servers.any_reports_leader() is (leader != b'""')
            servers.close()

    asyncio.run(main())
