"""Blocking, ACLs and other datacenters in `/v1/health/service/NAME?routed`."""

import asyncio
from random import Random

import pytest

from dnsserver import RemoteLookupFailure
from dnsserver.directory.instances import NodeAnswer, ServiceAnswer
from dnsserver.directory.pool import ServicePool
from svcmesh.catalog.readiness import Doubt
from svcmesh.catalog.records import Locality, NamedPort, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import OwnNode
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.routing.followers import CHECK_S
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.catalogs import add_node
from tests.svcmesh.api.direct import DirectApi, now
from tests.svcmesh.routing.fakes import NoOtherDatacenters, delete_policy, set_policy

WEB = "/v1/health/service/web?routed"


class Routing(DirectApi):
    """An agent whose policy for `web` fails over to `dc2`, where lookups find `remote`."""

    def __init__(self):
        self.tokens = Tokens(dict.fromkeys(("anonymous", "a"), "service:r:* node:r:*"))
        super().__init__(agent_with_acls(self.tokens))
        set_policy(self.agent.view, "web", Failover=["web.service.dc2"])
        self.remote, self.remote_tokens = ServicePool(Random(1)), []

    def live_service(self, name):
        self.remote_tokens.append(name.token)
        return self.remote

    async def watch(self):
        """Start a blocking query that waits for ten seconds, and let one of them pass."""
        query = self.get(f"{WEB}&index={(await self.get(WEB)).index}&wait=10s")
        await asyncio.sleep(1)
        assert not query.done()
        return query


@pytest.fixture
def api(monkeypatch):
    api = Routing()
    monkeypatch.setattr(NoOtherDatacenters, "live_service", api.live_service)
    return api


def ids(answer):
    return [entry["Service"]["ID"] for entry in answer.json]


@in_virtual_time
async def test_query_times_out_without_evaluating_its_policy_while_nothing_changes(api):
    query, route, evaluated_at = await api.watch(), api.agent.router.route, []
    api.agent.router.route = lambda *arguments: evaluated_at.append(now()) or route(*arguments)
    assert (ids(await query), now(), evaluated_at) == ([], 10, [10])


@in_virtual_time
async def test_shutdown_ends_a_query(api):
    query = await api.watch()
    api.endpoints.reads.close()
    assert ((await query).status, now()) == (200, 1)


@in_virtual_time
async def test_token_that_is_deleted_during_a_query_gets_no_new_instance(api):
    query = await api.watch()
    api.tokens.by_secret.clear()
    add_node(api.agent, "a", "10.0.0.1")
    assert (await query).status == 403


@in_virtual_time
async def test_query_notices_instances_in_another_datacenter(api):
    query, node = await api.watch(), NodeAnswer("far", "10.2.0.1")
    api.remote = api.remote.like(ServiceAnswer(node, "web", at, 80, 1) for at in ("10.2.0.2", ""))
    assert ids(await query) == ["dc2/web/10.2.0.1:80", "dc2/web/10.2.0.2:80"]
    assert now() <= 1 + CHECK_S


@in_virtual_time
async def test_instance_in_another_datacenter_confirms_its_named_port(api, monkeypatch):
    def live_service(_, name):
        port = {None: 80, "admin": 90}[name.port]
        return api.remote.like([ServiceAnswer(NodeAnswer("far", "10.2.0.1"), "web", "", port, 1)])

    monkeypatch.setattr(NoOtherDatacenters, "live_service", live_service)
    found = [(await api.get(WEB + more)).json[0]["Service"] for more in ("", "&port=Admin")]
    assert [one.get("Ports") for one in found] == [None, [{"Name": "admin", "Port": 90}]]


@pytest.mark.parametrize("has_policy", [False, True])
@in_virtual_time
async def test_port_selects_the_local_instances_that_have_it(api, has_policy):
    for id_, port in ("a", "admin"), ("b", "http"):
        ports = (NamedPort(port, 80, True),)
        api.agent.change(OwnNode(api.agent.node_id), ServiceRecord(id_, "db", (), 80, ports=ports))
    if has_policy:
        set_policy(api.agent.view, "db")
    assert ids(await api.get("/v1/health/service/db?routed&port=admin")) == ["a"]


@in_virtual_time
async def test_query_follows_the_default_policy_with_rising_indexes(api):
    view, empty = api.agent.view, api.remote
    far = empty.like([ServiceAnswer(NodeAnswer("far", "10.2.0.1"), "web", "", 80, 1)])
    delete_policy(view, "web")
    api.remote = far
    for change, expected in (
        (lambda: set_policy(view, "*", Failover=["*.service.dc2"]), ["dc2/web/10.2.0.1:80"]),
        (lambda: setattr(api, "remote", RemoteLookupFailure.UNREACHABLE), []),
        (lambda: setattr(api, "remote", far), ["dc2/web/10.2.0.1:80"]),
        (lambda: setattr(api, "remote", empty), []),
        (lambda: add_node(api.agent, "a", "10.0.0.1"), ["a"]),
    ):
        index, query = (await api.get(WEB)).index, await api.watch()
        change()
        changed_at, answer = now(), await query
        assert (ids(answer), answer.index > index) == (expected, True)
        assert now() <= changed_at + CHECK_S


@in_virtual_time
async def test_index_rises_when_a_move_is_repeated(api):
    view = api.agent.view
    api.remote = api.remote.like([ServiceAnswer(NodeAnswer("far", "10.2.0.1"), "web", "", 80, 1)])
    delete_policy(view, "web")
    add_node(api.agent, "a", "10.0.0.1")
    for change, expected in 2 * (
        (lambda: set_policy(view, "*", "*.service.dc2=1"), ["dc2/web/10.2.0.1:80"]),
        (lambda: set_policy(view, "*", Failover=["*.service.dc2"]), ["a"]),
    ):
        index, query = (await api.get(WEB)).index, await api.watch()
        change()
        for answer in await query, await api.get(WEB):
            assert (ids(answer), answer.index > index) == (expected, True)


@in_virtual_time
async def test_query_notices_a_change_while_its_list_is_built(api):
    add_node(api.agent, "a", "10.0.0.1")
    index, route = (await api.get(WEB)).index, api.agent.router.route

    async def route_and_register(*arguments):
        routed = await route(*arguments)
        add_node(api.agent, "b", "10.0.0.2")
        return routed

    await asyncio.sleep(1)
    api.agent.router.route = route_and_register
    assert (ids(await api.get(f"{WEB}&index={index}")), now()) == (["a", "b"], 1)


@in_virtual_time
async def test_watcher_from_another_agent_gets_a_higher_index(api):
    assert (await api.get(f"{WEB}&index=500000")).index > 500_000


@in_virtual_time
async def test_other_datacenter_is_asked_with_the_clients_token(api):
    for token in "", "a":
        await api.get(WEB, token=token)
    assert api.remote_tokens == ["anonymous", "a"]


@in_virtual_time
async def test_unreachable_failover_target_is_an_error_instead_of_an_empty_list(api):
    api.remote = RemoteLookupFailure.UNREACHABLE
    assert "is unreachable" in (await api.get(WEB)).text


@in_virtual_time
async def test_partial_catalog_serves_only_a_list_that_is_not_empty(api):
    api.agent.readiness.change(Sync.PARTIAL)
    assert (await api.get(WEB)).text == Doubt.PARTIAL.value
    add_node(api.agent, "a", "10.0.0.1")
    assert ids(await api.get(WEB)) == ["a"]


@in_virtual_time
async def test_policy_that_arrives_with_the_sync_is_followed(agent):
    agent.is_ready = False
    query = DirectApi(agent).get(WEB)
    await asyncio.sleep(1)
    set_policy(agent.view, "web", "orders=1")
    agent.put_own(ServiceRecord("orders", "orders"))
    agent.is_ready = True
    assert ids(await query) == ["orders"]


@in_virtual_time
async def test_concurrent_clients_in_different_zones_get_different_lists(agent):
    addresses = {"a": "10.0.0.1", "b": "10.0.0.2"}
    for zone, address in addresses.items():
        add_node(agent, zone, address, locality=Locality("eu", zone))
        agent.catalog.put_external(
            zone, NodeRecord(zone, address, "dc1", locality=Locality("eu", zone))
        )
    set_policy(agent.view, "web", Prefer="zone")
    api = DirectApi(agent)
    queries = [api.get(WEB, client=address) for address in addresses.values()]
    assert [ids(await query) for query in queries] == [["a"], ["b"]]


@in_virtual_time
async def test_forwarded_request_cannot_be_routed(api):
    assert (await api.get(WEB, origin="n2")).status == 400
    assert (await api.get(f"{WEB}=false", origin="n2")).status == 200


@in_virtual_time
async def test_suspected_instance_stays_if_it_is_the_only_one_with_the_tag(agent):
    add_node(agent, "a", "10.0.0.1", "blue")
    add_node(agent, "b", "10.0.0.2")
    agent.view.suspects.update("a", is_suspected=True)
    api = DirectApi(agent)
    assert [ids(await api.get(WEB + tag)) for tag in ("", "&tag=Blue")] == [["b"], ["a"]]


@in_virtual_time
async def test_instance_with_a_url_is_skipped_only_on_request(api):
    add_node(api.agent, "url", "https://web.example.test")
    assert ids(await api.get(WEB)) == ["url"]
    assert ids(await api.get(f"{WEB}&usable-address")) == []
