"""Blocking queries that several clients share."""

import asyncio
from contextlib import suppress
from random import Random

from svcmesh.migration.coexistence.blocking import ConsulBlockingQueries
from svcmesh.migration.coexistence.request import ConsulRequest
from tests.support.builders import new_consul_servers
from tests.svcmesh.migration.coexistence.consul import FakeRequest, FakeResponse, consul


def test_query_succeeds_right_after_the_only_other_client_disconnects() -> None:
    async def main() -> None:
        is_asked, is_changed = asyncio.Event(), asyncio.Event()

        async def answer(_: FakeRequest) -> FakeResponse:
            is_asked.set()
            await is_changed.wait()
            return FakeResponse(b"news")

        async with consul(answer) as one:
            servers = new_consul_servers([one.address], Random())
            waiting = ConsulBlockingQueries(servers, Random())
            request = ConsulRequest("GET", "/v1/catalog/services?index=7", waits_s=60.0)
            first = asyncio.create_task(waiting.send(request, 7))
            await is_asked.wait()
            first.cancel()
            with suppress(asyncio.CancelledError):
                await first
            is_changed.set()
            response = await waiting.send(request, 7)
            assert response is not None
            assert response.body == b"news"
            servers.close()

    asyncio.run(main())
