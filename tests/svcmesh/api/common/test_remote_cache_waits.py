"""How long a request for another datacenter waits, and which response it leaves in the cache."""

import asyncio
from dataclasses import replace

import pytest

from svcmesh.api.common import remote_cache
from svcmesh.api.common.foreign_indexes import alias_headers
from svcmesh.api.common.remote_cache import BLOCK_S
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.net.http.messages import ApiError
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.direct import DirectApi, now

PLAIN = "/v1/catalog/nodes?dc=dc2"
CACHED = f"{PLAIN}&cached"


class Asking(DirectApi):
    """An agent whose `dc2` responds after `delay_s`."""

    def __init__(self):
        super().__init__()
        self.delay_s, self.response_count = 0, 0
        self.status, self.headers, self.body = 200, {"X-Consul-Index": "7"}, b"old"
        self.agent.remote.others["dc2"] = self._respond

    async def _respond(self, *_):
        await asyncio.sleep(self.delay_s)
        self.response_count += 1
        return [self.status, self.headers, self.body, ""]


@pytest.fixture
def api(monkeypatch):
    monkeypatch.setattr(remote_cache, "monotonic", now)
    return Asking()


@pytest.mark.parametrize(
    ("query", "held_s"), [("index=6", 0), ("index=7", BLOCK_S), ("index=7&wait=1s", 1)]
)
@in_virtual_time
async def test_query_is_held_only_in_an_outage_and_if_the_cache_has_nothing_newer(
    api, query, held_s
):
    await api.get(f"{CACHED}&{query}")
    api.agent.remote.failure = UnreachableError()
    assert ((await api.get(f"{CACHED}&{query}")).body, now()) == (b"old", held_s)


@in_virtual_time
async def test_discovery_max_stale_neither_shortens_a_wait_nor_answers_a_blocking_query(api):
    api.agent.config = replace(api.agent.config, discovery_max_stale_s=60.0)
    assert "X-Cache" not in (await api.get(PLAIN)).headers
    api.delay_s, api.body = 9, b"new"
    assert (await api.get(PLAIN)).body == b"new"
    api.agent.remote.failure = UnreachableError()
    assert (await api.get(f"{PLAIN}&index=7")).status == 500


@pytest.mark.parametrize(("query", "cache"), [("", "MISS"), ("&index=6", "HIT")])
@in_virtual_time
async def test_age_counts_from_the_request_except_for_a_blocking_query(api, query, cache):
    api.delay_s = remote_cache.FRESH_S
    await api.get(CACHED + query)
    api.delay_s = 0
    assert (await api.get(CACHED)).headers["X-Cache"] == cache


@in_virtual_time
async def test_one_overdue_request_at_a_time_continues_and_updates_the_cache(api):
    await api.get(CACHED)
    api.delay_s = 9
    for count, (cached, api.body) in enumerate([(b"old", b"new"), (b"new", b"newer")], 2):
        await asyncio.sleep(10)
        answers = await asyncio.gather(api.get(CACHED), api.get(CACHED))
        assert [answer.body for answer in answers] == [cached, cached]
        await asyncio.sleep(10)
        assert api.response_count == count


@in_virtual_time
async def test_response_that_gets_too_old_during_the_wait_is_not_served(api):
    await api.get(CACHED)
    await asyncio.sleep(remote_cache.STALE_S - 0.01)
    api.delay_s, api.body = 9, b"new"
    assert (await api.get(CACHED)).body == b"new"


@in_virtual_time
async def test_alias_for_one_watcher_is_not_served_to_others(api):
    api.headers = alias_headers(5001, 7)
    assert [(await api.get(CACHED + query)).index for query in ("&index=5000", "")] == [5001, 7]


@pytest.mark.parametrize(
    ("status", "body"), [(403, b"Permission denied"), (200, b"ACL not found"), (500, b"No leader")]
)
@in_virtual_time
async def test_response_to_another_query_leaves_a_valid_tokens_entries(api, status, body):
    await api.get(CACHED)
    api.status, api.body = status, body
    assert (await api.get(f"{CACHED}&pretty")).status == status
    assert (await api.get(CACHED)).body == b"old"


@in_virtual_time
async def test_unknown_token_loses_its_entries_under_every_spelling_of_the_datacenter(api):
    await api.get(CACHED)
    api.status, api.body = 403, b"ACL not found"
    await api.get(CACHED.replace("dc2", "DC2"))
    assert (await api.get(CACHED)).status == 403


@in_virtual_time
async def test_response_of_the_maximum_size_is_cached(api, monkeypatch):
    monkeypatch.setattr(remote_cache, "ANSWER_BYTES_MAX", len(api.body))
    assert [(await api.get(CACHED)).headers["X-Cache"] for _ in range(2)] == ["MISS", "HIT"]


@in_virtual_time
async def test_denial_is_not_replaced_by_the_cached_response(api):
    await api.get(CACHED)
    await asyncio.sleep(remote_cache.FRESH_S + 1)
    api.agent.remote.failure = ApiError(403, "Permission denied")
    assert (await api.get(CACHED)).status == 403
