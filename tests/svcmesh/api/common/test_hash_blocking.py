"""When a blocking query without a catalog index polls its handler, and when it returns."""

import asyncio

import pytest

from svcmesh.api.common.endpoints import DcForwarding
from svcmesh.api.common.hash_blocking import (
    POLL_INTERVAL_S_MIN,
    SETTLE_S,
    index_of,
    with_hash_blocking,
)
from svcmesh.api.common.permissions import KNOWN
from svcmesh.catalog.records import ServiceRecord
from svcmesh.net.http.messages import Response
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.direct import DirectApi, now


class Polled(DirectApi):
    def __init__(self, rest_s=None):
        self.tokens, self.body, self.polled_at = Tokens({"anonymous": ""}), b"", []
        super().__init__(agent_with_acls(self.tokens))
        handler = with_hash_blocking(self.endpoints.reads, self._respond, rest_s=rest_s)
        self.endpoints.add("GET", "/polled", handler, KNOWN, DcForwarding.LOCAL)

    async def _respond(self, _):
        self.polled_at.append(now())
        return Response(self.body, {})

    def watch(self, wait_s):
        return self.get(f"/polled?index={index_of(self.body)}&wait={wait_s}s")


@pytest.mark.parametrize(("rest_s", "polled_at"), [(None, [0, 1, 2, 2.5]), (lambda _: 1, [1, 2.5])])
@in_virtual_time
async def test_unchanged_response_is_polled_until_the_wait_ends(rest_s, polled_at):
    api = Polled(rest_s)
    assert (await api.watch(2.5)).index > 0
    assert api.polled_at == polled_at


@in_virtual_time
async def test_request_without_an_index_does_not_wait():
    assert ((await Polled(lambda _: 5).get("/polled")).status, now()) == (200, 0)


@pytest.mark.parametrize(
    ("changed_at", "wait_s", "returns_at"),
    [(0.1, 9, POLL_INTERVAL_S_MIN), (0.8, 9, 0.8 + SETTLE_S), (0.1, 0.3, 0.3)],
)
@in_virtual_time
async def test_catalog_change_causes_an_early_poll_at_a_limited_rate(
    changed_at, wait_s, returns_at
):
    api = Polled()
    query = api.watch(wait_s)
    await asyncio.sleep(changed_at)
    api.body = b"new"
    api.agent.put_own(ServiceRecord("web", "web"))
    assert ((await query).body, now()) == (b"new", pytest.approx(returns_at))


@pytest.mark.parametrize("rest_s", [None, lambda _: 1])
@in_virtual_time
async def test_token_that_is_deleted_during_the_wait_gets_no_new_data(rest_s):
    api = Polled(rest_s)
    query = api.watch(9)
    await asyncio.sleep(0.5)
    api.body, api.tokens.by_secret = b"new", {}
    assert (await query).status == 403


@in_virtual_time
async def test_shutdown_ends_the_wait():
    api = Polled()
    asyncio.get_running_loop().call_later(0.5, api.endpoints.reads.close)
    assert ((await api.watch(9)).status, now()) == (200, 0.5)
