"""Which catalog reads share a response, and which must get their own."""

import asyncio

import pytest

from gossip import Coordinate
from svcmesh.api.common.blocking import Read
from svcmesh.api.common.foreign_indexes import LOCAL_INDEX_HEADER
from svcmesh.api.common.permissions import CATALOG
from svcmesh.catalog.records import NodeRecord
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.topics import NODES
from svcmesh.net.http.messages import Request
from svcmesh.net.http.responses import COMPRESS_INLINE_BYTES_MAX
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.direct import DirectApi, now


class Counting(DirectApi):
    """Serves `/read`, which returns how often it has been built."""

    def __init__(self, agent=None, *, is_cacheable=True, padding=0):
        super().__init__(agent)
        self.builds, self._padding = 0, padding * " "
        self.endpoints.add_read(
            "/read", lambda _: Read((NODES,), self._build, is_cacheable), CATALOG
        )

    def _build(self):
        self.builds += 1
        return [self.builds, self._padding]

    async def build_number(self, query="", **options):
        return (await self.get(f"/read?{query}", **options)).json[0]

    def add_node(self):
        self.agent.catalog.put_external("new", NodeRecord("new", "10.0.0.1", "dc1"))


@pytest.fixture
def written(monkeypatch):
    """The tokens of the blocking queries that were offered another query's response."""
    tokens = []
    monkeypatch.setattr(
        Request, "try_respond", lambda request, _: tokens.append(request.headers["x-consul-token"])
    )
    # Otherwise, a pause of this process could delay the shared response until it is too late.
    monkeypatch.setattr("svcmesh.lib.loop.time_slicing.perf_counter", lambda: 0.0)
    return tokens


@pytest.mark.parametrize("padding", [0, COMPRESS_INLINE_BYTES_MAX], ids=["small", "large"])
@pytest.mark.parametrize(("is_cacheable", "numbers"), [(True, [1, 1]), (False, [1, 2])])
@in_virtual_time
async def test_concurrent_reads_share_only_a_cacheable_response(padding, is_cacheable, numbers):
    api = Counting(is_cacheable=is_cacheable, padding=padding)
    assert await asyncio.gather(api.build_number(), api.build_number()) == numbers
    assert api.builds == numbers[-1]


@in_virtual_time
async def test_list_sorted_by_distance_follows_coordinates_and_is_not_shared_between_agents():
    api = Counting()
    assert [await api.build_number(query) for query in ("", "near=_agent")] == [1, 2]
    api.agent.agent_coordinates["n1"] = Coordinate(8 * (0.1,), 1.0, 0.0, 0.01)
    api.agent.coordinates.refresh()
    assert [await api.build_number(query) for query in ("", "near=_agent", "near=_agent")] == [
        1,
        3,
        3,
    ]
    assert await api.build_number("near=_agent", origin="n2") == 4


@in_virtual_time
async def test_isolated_agent_caches_nothing():
    api = Counting()
    api.agent.readiness.change(Sync.COMPLETE, is_isolated=True)
    assert [await api.build_number(query) for query in ("", "", "near=a", "near=a")] == [1, 2, 3, 4]


@in_virtual_time
async def test_every_consistent_read_asks_the_leader_and_reports_whether_that_worked():
    api = Counting()
    confirmation = api.agent.confirmation
    for confirmation.is_reachable, mode in (True, "consistent"), (False, "stale"):
        assert (await api.get("/read?consistent")).headers["X-Consul-Effective-Consistency"] == mode
    await api.get("/read")
    assert confirmation.calls == ["sync", "sync"]


@pytest.mark.parametrize("padding", [0, COMPRESS_INLINE_BYTES_MAX], ids=["small", "large"])
@in_virtual_time
async def test_alias_of_a_foreign_index_reaches_only_its_own_client(padding):
    api = Counting(padding=padding)
    foreign, own = await api.get("/read?index=500000"), await api.get("/read")
    assert foreign.index > 500_000 > own.index == int(foreign.headers[LOCAL_INDEX_HEADER])
    assert LOCAL_INDEX_HEADER not in own.headers
    assert foreign.body != own.body, "the fast path must not find a response built for an alias"


@in_virtual_time
async def test_query_does_not_block_after_shutdown():
    api = Counting()
    index = (await api.get("/read")).index
    api.endpoints.reads.close()
    assert ((await api.get(f"/read?index={index}")).index, now()) == (index, 0)


@in_virtual_time
async def test_woken_query_shares_a_response_only_while_its_token_has_the_same_access(written):
    names = "builder", "unchanged", "extended", "restricted", "deleted"
    tokens = Tokens(dict.fromkeys(names, "node:r:*"))
    api = Counting(agent_with_acls(tokens))
    index = (await api.get("/read", token="builder")).index
    queries = [api.get(f"/read?index={index}", token=name) for name in names]
    await asyncio.sleep(1)
    tokens.by_secret |= Tokens({"extended": "node:r:* key:r:*", "restricted": ""}).by_secret
    del tokens.by_secret["deleted"]
    api.add_node()
    assert [(await query).status for query in queries] == [200, 200, 200, 200, 403]
    assert written == ["unchanged", "extended"]


@pytest.mark.parametrize(
    ("first_index", "padding", "shared"),
    [(0, 0, 1), (500_000, 0, 0), (0, 100, 0)],
    ids=["plain", "alias", "large"],
)
@in_virtual_time
async def test_only_a_small_response_without_an_alias_is_written_directly(
    written, monkeypatch, first_index, padding, shared
):
    monkeypatch.setattr("svcmesh.api.common.blocking.DIRECT_BYTES_MAX", 100)
    api = Counting(padding=padding)
    index = (await api.get(f"/read?index={first_index}")).index
    queries = [api.get(f"/read?index={index}") for _ in range(2)]
    await asyncio.sleep(1)
    api.add_node()
    assert all(answer.index > index for answer in await asyncio.gather(*queries))
    assert len(written) == shared
