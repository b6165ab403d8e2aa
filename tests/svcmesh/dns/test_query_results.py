"""The tokens, addresses and limits that apply to prepared queries over DNS."""

from random import Random
from unittest.mock import Mock

import pytest

from dnsserver import QueryAnswer, RemoteQuery
from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.cache_key import permissions_key
from svcmesh.catalog.records import Kind, NodeRecord
from svcmesh.catalog.view.coordinates import NodeCoordinates
from svcmesh.dns import queries
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from svcmesh.queries.execution import QueryEngine
from svcmesh.queries.failover import Requester
from svcmesh.queries.result_cache import QueryResult
from tests.support.builders import new_catalog_directory, reconfigure_directory
from tests.svcmesh.dns.prepared_queries import World
from tests.svcmesh.queries.records import query_record

LAN, WAN = "10.0.0.1", "192.0.2.1"


class Delegating(World):
    """Records the executions that DNS delegates. Each finds `node1` in `datacenter`."""

    def __init__(self, datacenter: str = "dc2", **settings: object) -> None:
        super().__init__()
        self.add(1)
        node = NodeRecord("node1", LAN, "dc1", tagged_addresses={"wan": WAN})
        self.put("node1", Kind.NODE, "", node)
        self.tokens, self.requesters = [], []

        async def execute(*_, requester=None, **__) -> QueryResult:
            self.tokens.append(TOKEN.get())
            self.requesters.append(requester)
            return QueryResult(query_record(), datacenter, self.view.service("web"), 1)

        coordinates = NodeCoordinates(self.view, moves=tuple)
        engine = QueryEngine(self.view, coordinates, node_name="node1", rng=Random(1))
        prepared = Mock(engine=engine, execute=execute, failover=Mock(execute=execute))
        self.directory = new_catalog_directory(
            self.view, is_ready=lambda: True, rng=Random(1), queries=prepared, **settings
        )


@pytest.mark.parametrize(("dns_token", "sent"), [("dns", "dns"), ("", ANONYMOUS)])
def test_stored_token_of_a_query_finds_instances_that_the_dns_token_cannot_read(dns_token, sent):
    world = Delegating(token=lambda: dns_token, authorizer=Authorizer(()))
    world.query()
    assert world.ports() == []
    world.query(token="stored")
    assert (world.ports(), world.tokens) == ([1], [sent])


def test_stored_token_is_ignored_without_acls():
    world = Delegating()
    world.query(token="stored")
    assert (world.ports(), world.tokens) == ([1], [])


@pytest.mark.parametrize(
    ("prefers_wan", "datacenter", "address"),
    [(True, "dc2", WAN), (True, "DC1", LAN), (False, "dc2", LAN)],
)
def test_wan_address_is_used_only_for_another_datacenter(prefers_wan, datacenter, address):
    world = Delegating(datacenter, prefers_wan=prefers_wan)
    world.query(service="db", nearest_n=1)
    assert [one.node.address for one in world.look_up().pool.instances()] == [address]


def test_failover_uses_the_current_permissions_and_staleness_limit():
    world, authorizer = Delegating(), Authorizer(())
    world.query(service="db", nearest_n=1)
    reconfigure_directory(world.directory, only_passing=False, authorizer=authorizer, max_stale_s=7)
    world.look_up()
    assert world.requesters == [Requester(None, permissions_key(authorizer), 7, is_dns=True)]


def test_ttl_is_capped_at_the_largest_that_dns_allows():
    assert queries.ttl_s("1000000h") == 2**31 - 1


def test_large_result_is_sorted_in_the_background_once(monkeypatch):
    monkeypatch.setattr(queries, "DIRECT_MAX", 1)
    world = World()
    world.query(near="node1")
    for number, kind in (1, QueryAnswer), (2, RemoteQuery):
        world.add(number, at=number / 10)
        assert isinstance(world.directory.prepared_query("q", None, ""), kind)
    assert world.look_up().pool is world.look_up().pool


def test_only_templates_match_the_beginning_of_a_parent_name():
    world = World()
    world.query("x.eu")
    world.query("", number=2)
    assert world.directory.has_query_below("eu")
    assert not world.directory.has_query_below("eu-west")
