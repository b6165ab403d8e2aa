"""Prepared query lookups through the catalog's DNS directory."""

import pytest

from dnsserver.directory.directory import InvalidQueryName, QueryAnswer, RemoteQuery
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.catalog.records import (
    Kind,
    ServiceRecord,
)
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.dns.directory import SELECTIONS_MAX
from svcmesh.queries.execution import QueryNotFoundError
from svcmesh.queries.result_cache import QueryResult
from tests.dnsserver.fakes import Client
from tests.svcmesh.dns.prepared_queries import World
from tests.svcmesh.queries.records import query_record


def test_lookup_distinguishes_unknown_valid_and_unexecutable_queries() -> None:
    world = World()
    world.query("t-", number=2, template_type="name_prefix_match", service="${name.suffix}")
    world.query("q", dns_ttl="1500ms")
    world.add(1)
    assert world.directory.prepared_query("no", None, "") is None
    template_id = query_record(number=2).id
    assert world.directory.prepared_query(template_id, None, "") == InvalidQueryName()
    assert world.ports("t-web") == [1]
    found = world.look_up("Q")
    assert (found.service, found.ttl_s, found.datacenter) == ("web", 1, "dc1")
    assert world.look_up("t-web").ttl_s is None


def test_catalog_change_updates_pool_and_invalidates_responses() -> None:
    world = World()
    world.query()
    world.add(1)
    world.add(2, "warning")
    first = world.look_up()
    assert sorted((i.port, i.weight) for i in first.pool.instances()) == [(1, 7), (2, 3)]
    stamp = first.pool.stamp
    world.set_status(1, "critical")
    assert not stamp.is_current
    assert world.ports() == [2]
    world.add(3)
    assert sorted(world.ports()) == [2, 3]


def test_critical_instance_with_ignored_check_has_weight_zero() -> None:
    world = World()
    world.query(ignored_checks=("c",))
    world.add(1, "critical")
    assert [i.weight for i in world.look_up().pool.instances()] == [0]


def test_updated_query_definition_applies_immediately() -> None:
    world = World()
    client = Client(world.directory)
    world.query()
    assert client.ask("q.query.svcmesh").rcode == "NXDOMAIN"
    world.add(1)
    assert client.ask("q.query.svcmesh").answer == ["q.query.svcmesh. 0 IN A 10.0.0.1"]
    world.query(dns_ttl="9s")
    assert client.ask("q.query.svcmesh").answer == ["q.query.svcmesh. 9 IN A 10.0.0.1"]


def test_invalid_ttl_is_ignored_and_negative_ttl_is_zero() -> None:
    world = World()
    world.query(dns_ttl="soon")
    world.query("minus", number=2, dns_ttl="-5s")
    assert (world.look_up().ttl_s, world.look_up("minus").ttl_s) == (None, 0)


def test_the_first_answer_has_all_instances_of_a_large_service() -> None:
    world = World()
    world.query()
    for number in range(1, 1001):
        world.add(number)
    assert sorted(world.ports()) == list(range(1, 1001))


def test_a_template_with_any_number_of_tags_keeps_a_bounded_number_of_pools() -> None:
    world = World()
    world.query("t-", template_type="name_prefix_match", service="web", tags=("t${name.suffix}",))
    world.add(1)
    stamp = world.look_up("t-1").pool.stamp
    for number in range(2, SELECTIONS_MAX + 2):
        world.look_up(f"t-{number}")
    assert not stamp.is_current
    assert world.ports("t-1") == [1]


def test_near_node_sorts_by_current_coordinates() -> None:
    world = World()
    world.query(near="node2")
    for number, at in ((1, 0.1), (2, 0.2), (3, 0.25), (4, 0.9)):
        world.add(number, at=at)
    assert world.ports() == [2, 3, 1, 4]
    assert not world.look_up().is_kept
    assert world.look_up().pool.is_ordered
    world.add(4, at=0.21)
    assert world.ports() == [2, 4, 3, 1]


def test_near_agent_and_near_ip_put_that_node_first() -> None:
    world = World()
    world.query(near="_agent")
    world.query("ip", number=2, near="_ip")
    for number in (1, 2, 3):
        world.add(number)
    assert {world.ports()[0] for _ in range(20)} == {1}
    assert {world.ports("ip", client="10.0.0.3")[0] for _ in range(20)} == {3}
    # The client's address matches no node, so the order is random.
    assert not world.look_up("ip", client="10.9.9.9").pool.is_ordered


def test_nodes_without_coordinates_follow_the_near_node_in_random_order() -> None:
    world = World()
    world.query(near="node1")
    for number in (1, 2, 3):
        world.add(number)
    orders = {tuple(world.ports()) for _ in range(60)}
    assert orders == {(1, 2, 3), (1, 3, 2)}


def test_the_first_answer_has_the_nearest_of_very_many_instances() -> None:
    world = World()
    world.query(near="node700")
    for number in range(1, 1001):
        world.add(number, at=number / 1000)
    ports = world.ports()
    assert ports[0] == 700
    assert sorted(ports[1:5]) == [698, 699, 701, 702]
    assert len(ports) == 1000
    world.set_status(699, "critical")
    assert sorted(world.ports()[1:4]) == [698, 701, 702]


def test_large_service_near_unknown_node_is_shuffled() -> None:
    world = World()
    world.query(near="nowhere")
    for number in range(1, 600):
        world.add(number)
    assert len({world.ports()[0] for _ in range(200)}) > 100


async def test_query_fails_over_without_local_instances() -> None:
    world = World()
    world.query(nearest_n=1, dns_ttl="5s")
    world.add(1, "critical")
    found = world.directory.prepared_query("q", None, "")
    assert isinstance(found, RemoteQuery)
    assert await found.ask() is None
    world.elsewhere.outcome = QueryResult(query_record(), "DC2", (), 1)
    empty = await found.ask()
    assert empty is not None
    assert (len(empty.pool), empty.is_kept) == (0, False)
    remote = World()
    remote.add(9)
    rows = remote.view.service("web")
    world.elsewhere.outcome = QueryResult(query_record(), "DC2", rows, 1)
    answer = await found.ask()
    assert answer is not None
    assert (answer.datacenter, answer.ttl_s, answer.is_kept) == ("dc2", 5, False)
    assert [i.port for i in answer.pool.instances()] == [9]
    world.set_status(1, "passing")
    assert world.ports() == [1]


@pytest.mark.parametrize(
    ("failure", "is_nobody"),
    [(QueryNotFoundError(), True), (NoPathError(), True), (UnreachableError(), False)],
)
async def test_remote_query_is_empty_if_unknown_and_none_if_unreachable(
    failure: Exception, is_nobody: bool
) -> None:
    world = World()
    world.elsewhere.failure = failure
    found = world.directory.prepared_query("q", "dc2", "192.0.2.9")
    assert isinstance(found, RemoteQuery)
    answer = await found.ask()
    assert world.elsewhere.asked == [("dc2", "q", "192.0.2.9")]
    assert (answer is not None) is is_nobody


def test_local_datacenter_can_be_given_explicitly() -> None:
    world = World()
    world.query()
    world.add(1)
    assert isinstance(world.directory.prepared_query("q", "dc1", ""), QueryAnswer)


def test_suffix_of_a_dotted_query_name_exists_without_records() -> None:
    world = World()
    client = Client(world.directory)
    assert client.ask("y.query.consul").rcode == "NXDOMAIN"
    world.query("x.y")
    world.query("geo.eu-", number=2, template_type="name_prefix_match")
    for name, rcode in [("y", "NOERROR"), ("eu-west", "NOERROR"), ("z", "NXDOMAIN")]:
        assert client.ask(f"{name}.query.consul").rcode == rcode


def test_near_query_finds_a_service_that_was_unknown_at_the_last_lookup() -> None:
    world = World()
    world.query(near="node1")
    world.add(1, at=0.1)
    world.put("node1", Kind.SERVICE, "web", None)
    assert world.ports() == []
    world.put("node1", Kind.SERVICE, "web", ServiceRecord("web", "web", port=1))
    assert world.ports() == [1]


def test_near_query_follows_health_changes_after_a_reload() -> None:
    world = World()
    world.query(near="node1")
    for number in (1, 2):
        world.add(number, at=number / 10)
    assert world.ports() == [1, 2]
    world.directory.reconfigure(
        only_passing=False, omits_suspects=True, authorizer=EVERYTHING, max_stale_s=0
    )
    world.set_status(1, "critical")
    assert world.ports() == [2]


@pytest.mark.parametrize(
    ("name", "rcode", "count"),
    [
        ("_Q._tcp.query", "NOERROR", 1),
        ("_q._udp.query.dc1", "NOERROR", 1),
        ("_eu.t-web._tcp.query", "NOERROR", 1),
        ("t-web._tcp.query", "NOERROR", 0),
        ("_tcp.query", "NOERROR", 0),
        ("xq._tcp.query", "NOERROR", 0),
        ("_q.tcp.query", "NXDOMAIN", 0),
        ("_other._tcp.query", "NXDOMAIN", 0),
    ],
)
def test_rfc_2782_name_finds_its_query_and_its_parents_exist(name, rcode, count):
    world = World()
    world.query()
    world.query("eu.t-", number=2, template_type="name_prefix_match", service="${name.suffix}")
    world.add(1)
    seen = Client(world.directory).ask(f"{name}.svcmesh", "SRV")
    assert (seen.rcode, len(seen.answer)) == (rcode, count)


@pytest.mark.parametrize(
    ("name", "template_type"),
    [("_q._tcp", ""), ("_", "name_prefix_match"), ("", "name_prefix_match")],
)
def test_match_for_a_whole_rfc_2782_name_wins_even_without_instances(name, template_type):
    world = World()
    world.query()
    world.add(1)
    client = Client(world.directory)
    assert client.ask("_q._tcp.query.svcmesh", "SRV").answer
    world.query(name, number=2, template_type=template_type, service="other")
    assert client.ask("_q._tcp.query.svcmesh", "SRV").rcode == "NXDOMAIN"
