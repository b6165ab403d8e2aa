"""A lookup gets the same response on the fast path as on the regular path."""

import asyncio
import json
from random import Random
from types import SimpleNamespace

import pytest

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.api.fast_lookups import CHECKS_MAX, INSTANCES_MAX, PARAMETERS
from svcmesh.catalog.records import CheckRecord, Kind, MeshServiceRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, OwnNode, RecordChanged
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.http.connection import PIPELINE_BATCH, Connection
from svcmesh.net.http.responses import COMPRESS_INLINE_BYTES_MAX
from svcmesh.net.http.singleflight import RETAIN_S
from svcmesh.telemetry.metrics import Series
from tests.support.builders import new_acl_resolver, new_http_api
from tests.support.sampling import sampled
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, external
from tests.svcmesh.api.direct import now
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent, config
from tests.svcmesh.net.http.wire import head_lines

WEB = "/v1/health/service/web"
SERVICES = ["web", "web", "Web", "db", "a.b_c-1"]
OTHER_NAMES = ["WEB", "unknown", "", "..", "w%65b", "%64b", "web/", "web;x"]
FAST = [
    *("passing", "passing=0", "usable", "tag=a", "tag=B", "tag=%61", "node-meta=rack:1"),
    *("stale=", "max_stale=1s", "cached", "dc=DC1", "index=0", "wait=1s", "uncounted"),
    *("token=all", "token=web", "token="),
]
OTHERS = [
    *("passing=x", "wait=x", "tag=%", "dc=dc2", "datacenter=dc2", "ns=x", "pretty", "routed"),
    *("consistent", "near=_agent", "index=1", "ind%65x=1", "filter=x", "stale;tok%65n=none"),
]
RULES = {
    "anonymous": "node:r:* service:r:db",
    "all": "node:r:* service:r:*",
    "web": "node:r:* service:r:web",
    "nodes": "node:r:e* node:-:e1 service:r:*",
    "none": "",
    "remote": "node:r:* service:r:*",
}


class Client(asyncio.Transport):
    """A connection without a socket, to a new HTTP API with its own caches."""

    def __init__(self, agent, *, is_fast=True):
        super().__init__({"peername": ("192.0.2.1", 1)})
        self.api, self.responses, self.regular_count = new_http_api(agent), asyncio.Queue(), 0
        shared = self.api._server._shared
        self._dispatch, shared.handle = shared.handle, self._count_and_dispatch
        if not is_fast:
            shared.fast_path, shared.build_fast = lambda _: None, None
        self._connection = Connection(shared)
        self._connection.connection_made(self)

    def _count_and_dispatch(self, request):
        self.regular_count += 1
        return self._dispatch(request)

    def send(self, targets, *headers):
        requests = ("\r\n".join([f"GET {one} HTTP/1.1", *headers, "", ""]) for one in targets)
        self._connection.data_received("".join(requests).encode())

    async def get(self, target, *headers):
        """Return the set of the response's status and header lines, and its body."""
        self.send([target], *headers)
        head, _, body = (await self.responses.get()).partition(b"\r\n\r\n")
        return head_lines(head), body

    def write(self, data):
        self.responses.put_nowait(data)

    def is_closing(self):
        return False

    def get_write_buffer_size(self):
        return 0

    def pause_reading(self):
        pass

    resume_reading = pause_reading


def create_agent(rng, acls, tokens):
    blocked = rng.choice(["/v1/health/service/d", "/v1/catalog/service/db"])
    hcl = [f'http_config {{ block_endpoints = ["{blocked}"], response_headers {{ A = "b" }} }}']
    settings = config(hcl=[*hcl, f'acl {{ tokens {{ default = "{rng.choice(["", "web"])}" }} }}'])
    own = AgentTokenStore(settings.acl, GroupCommitter(DataDir(None)))
    resolver = new_acl_resolver(own, tokens, node_name="n1", is_lenient=lambda: acls == "lenient")
    return FakeAgent(settings, acl_resolver=None if acls == "disabled" else resolver)


def change_catalog(rng, agent):
    node, instance = rng.choice(["n1", "e0", "e1", "e2"]), rng.choice("pqrs")
    owner = OwnNode(NODE_ID) if node == "n1" else ExternalNode(node)
    tags, address = tuple(rng.sample("aAbc", rng.randrange(3))), rng.choice(["", "10.0.0.2"])
    status = rng.choice(["passing", "passing", "warning", "critical"])
    records = [
        NodeRecord(node, "10.0.0.1", "dc1", meta={"rack": rng.choice("12")}),
        ServiceRecord(instance, rng.choice(SERVICES), tags, 80, address),
        MeshServiceRecord(instance, rng.choice(SERVICES), tags, kind="connect-proxy"),
        CheckRecord(instance, "check", status, "é\udcff", service_id=instance),
        CheckRecord("disk", "check", status),
    ]
    if rng.random() < 0.1:
        agent.view.apply(RecordChanged(owner, Kind.SERVICE, instance, None, None))
    else:
        agent.change(owner, rng.choice(records))


def change_readiness(rng, readiness):
    fault = rng.choice([Sync.SYNCING, Sync.PARTIAL, "silent", "alone", *[None] * 12])
    sync = fault if isinstance(fault, Sync) else Sync.COMPLETE
    readiness.change(sync, is_isolated=fault == "silent")
    readiness.note_peers(are_lost=fault == "alone", is_leader=False, heard_at=0.0)


def random_target(rng):
    name = rng.choice(SERVICES * 6 + OTHER_NAMES)
    query = "&".join(rng.choices(FAST * 4 + OTHERS, k=rng.randrange(4)))
    return f"/v1/{rng.choice(['health', 'catalog'])}/service/{name}{query and '?'}{query}"


def random_headers(rng):
    scheme = rng.choice(["X-Consul-Token:", "Authorization: Bearer"])
    token, encoding = rng.choice([*RULES, "", "unknown"]), rng.choice(["gzip, br", "identity"])
    return f"{scheme} {token}", f"Accept-Encoding: {encoding}"


@pytest.mark.parametrize("seed", sampled(range(4), quick=1))
@pytest.mark.parametrize("acls", ["disabled", "enforced", "lenient"])
@in_virtual_time
async def test_both_paths_return_the_same_status_headers_and_body(acls, seed):
    rng, tokens = Random(f"{acls} {seed}"), Tokens(RULES, slow=("remote",))
    agent = create_agent(rng, acls, tokens)
    fast, regular = Client(agent), Client(agent, is_fast=False)
    for _ in range(60):
        change_catalog(rng, agent)
    for _ in range(80):
        target, headers = random_target(rng), random_headers(rng)
        # Repeat the target, so that it is also served from the caches, and to other tokens.
        for _ in range(6):
            change_readiness(rng, agent.readiness)
            if rng.random() < 0.3:
                change_catalog(rng, agent)
            if rng.random() < 0.3:
                headers = random_headers(rng)
            got, expected = await asyncio.gather(
                *(c.get(target, *headers) for c in (fast, regular))
            )
            assert got == expected, (target, headers, agent.readiness.state)
    assert regular.regular_count - fast.regular_count - fast.api.counters()["hot_answers"] > 100


def client_for_web():
    agent = agent_with_acls(Tokens(RULES), 'tokens { default = "all" }')
    external(agent, "e0", "web")
    return agent, Client(agent)


async def test_common_parameters_use_the_fast_path_and_each_lookup_is_counted_once():
    assert {one.partition("=")[0] for one in FAST} == PARAMETERS
    agent, client = client_for_web()
    agent.lookups.counts.is_enabled = True
    for parameter in FAST:
        await client.get(f"{WEB}?{parameter}", "Connection: keep-alive")
    assert client.regular_count == 0
    assert agent.metrics.sampled[Series("http.GET.v1.health.service._")].count == len(FAST)
    assert sum(agent.lookups.counts.take()[0].values()) == len(FAST)


async def test_hidden_service_is_recorded_as_a_denial_with_the_client_address(caplog):
    agent, client = client_for_web()
    caplog.set_level("INFO")
    assert ((await client.get(WEB, "X-Consul-Token: none"))[1], client.regular_count) == (b"[]", 0)
    assert [*agent.acl_resolver.denials.by_token()] == ["of-none"]
    assert f"GET {WEB} from 192.0.2.1" in caplog.text


@pytest.mark.parametrize("spelling", ["index", "ind%65x"])
@in_virtual_time
async def test_query_with_the_index_of_a_fast_response_blocks_for_its_whole_wait(spelling):
    _, client = client_for_web()
    head, _ = first = await client.get(WEB)
    (index,) = (int(line.split()[1]) for line in head if line.startswith(b"X-Consul-Index"))
    assert await client.get(f"{WEB}?{spelling}={index}&wait=30s") == first
    assert now() >= 30


@pytest.mark.parametrize(
    ("instances", "checks", "output_bytes", "is_fast"),
    [
        (INSTANCES_MAX, CHECKS_MAX // INSTANCES_MAX, 0, True),
        (INSTANCES_MAX + 1, 0, 0, False),
        (INSTANCES_MAX, CHECKS_MAX // INSTANCES_MAX + 1, 0, False),
        (1, 1, COMPRESS_INLINE_BYTES_MAX, False),
    ],
)
async def test_only_small_lists_are_built_in_one_step(instances, checks, output_bytes, is_fast):
    agent = FakeAgent()
    external(agent, "e")
    for number in range(instances):
        agent.change(ExternalNode("e"), ServiceRecord(str(number), "web"))
    for number in range(checks):
        agent.change(
            ExternalNode("e"), CheckRecord(str(number), "c", "passing", "x" * output_bytes)
        )
    client = Client(agent)
    assert len(json.loads((await client.get(WEB))[1])) == instances
    assert client.regular_count == (0 if is_fast else 1)
    assert agent.metrics.sampled[Series("http.GET.v1.health.service._")].count == 1


async def test_pipelined_lookups_yield_to_other_connections():
    _, client = client_for_web()
    client.send(f"{WEB}{number}" for number in range(PIPELINE_BATCH + 1))
    assert client.responses.qsize() == PIPELINE_BATCH
    await asyncio.sleep(0)
    assert client.responses.qsize() == PIPELINE_BATCH + 1


async def test_lookup_that_consul_may_have_to_answer_takes_the_regular_path():
    upstream = SimpleNamespace(is_authoritative=True, forward=lambda *_: None)
    client = Client(FakeAgent(upstream=upstream))
    await client.get(WEB)
    assert client.regular_count == 1


@pytest.mark.parametrize("is_fast", [True, False])
@pytest.mark.parametrize(("query", "expected"), [("", [False, True]), ("?index=1", [True])])
@in_virtual_time
async def test_instances_are_cached_only_if_read_again_or_watched(is_fast, query, expected):
    client = Client(client_for_web()[0], is_fast=is_fast)
    caches = client.api._catalog_cache, client.api.endpoints.reads.fragments
    for is_cached in expected:
        await client.get(WEB + query)
        assert [cache._size_bytes > 0 for cache in caches] == [is_cached] * 2
        # If the process stalls during a build, the next request shares that response.
        await asyncio.sleep(2 * RETAIN_S)
