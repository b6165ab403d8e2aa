"""The lookups that a server answers for other datacenters and for starting agents."""

import asyncio
from math import inf
from random import Random
from unittest.mock import AsyncMock, Mock

import pytest

from dnsserver import ServicePool
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import Body, CheckRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.changes import ExternalNode, OwnNode, RecordChanged
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.dns import remote_methods
from svcmesh.dns.own_instances import pack_rows
from svcmesh.dns.remote_codec import (
    LookupLocalRoute,
    LookupLocalService,
    LookupNode,
    LookupService,
    unpack_instance,
)
from svcmesh.net.rpc import RpcError
from svcmesh.net.rpc.token_context import ANONYMOUS, CALLER, TOKEN
from svcmesh.routing.remote import RemoteTargets
from tests.support import virtual
from tests.support.builders import new_change_log, new_remote_dns_endpoint
from tests.svcmesh.acl.resolvers import resolver_for
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.net.rpc.simulated_pool import outcome_of
from tests.svcmesh.routing.fakes import no_remote_targets, set_policy

NODE_ID = "aaaaaaaa-0000-0000-0000-000000000000"


class Server:
    """A server whose catalog has the service `web` on the node `n1.rack`.

    With `rules`, ACLs are enabled, and those are the rules of the anonymous token and of `t`.
    """

    def __init__(self, rules: str | None = None, others: Mock | None = None) -> None:
        self.view = CatalogView(local_node_id="local", datacenter="dc1", index_start=1)
        self.readiness, self.log = Readiness(Sync.COMPLETE), new_change_log(started_utc=0)
        self.resolver = (
            None if rules is None else resolver_for(Tokens({ANONYMOUS: rules, "t": rules}))
        )
        places = AsyncMock(return_value=[DcPlace("dc1", ()), DcPlace("dc2", ())])
        targets = (
            RemoteTargets(others, places, lambda: True, Random(1))
            if others
            else no_remote_targets(self.view)
        )
        self.endpoint = new_remote_dns_endpoint(
            self.view,
            self.readiness,
            log=self.log,
            rng=Random(1),
            resolver=self.resolver,
            remote_targets=targets,
        )
        self.add(
            "n1.rack",
            ServiceRecord("web", "web", tags=("V1.2", "other-tag"), port=80),
            node_id=NODE_ID,
        )

    def add(self, node: str, *bodies: Body, node_id: str = "") -> None:
        for body in (NodeRecord(node, "10.0.0.1", "dc1", id=node_id), *bodies):
            change = RecordChanged(ExternalNode(node), *body_key(body)[1:], None, body)
            self.view.apply(change)
            self.log.note(change, is_synced=True, now_utc=1.0)

    async def ask(self, lookup, timeout_s: float = inf):
        return await self.endpoint.methods[lookup.METHOD].handler(lookup, timeout_s)


def service(name: str, tag: str | None = None) -> LookupService:
    return LookupService(name, tag, "", 0.0)


def node(name: str) -> LookupNode:
    return LookupNode(name, None, "", 0.0)


def route(name: str, tag: str | None = None, own=()) -> LookupLocalRoute:
    return LookupLocalRoute(name, tag, "10.0.0.9", "starting", None, False, own)


def nodes_of(found) -> list[str]:
    targets = getattr(found, "targets", [found])
    instances = (instance for target in targets for instance in target.instances)
    return sorted(unpack_instance(instance).answer.node.name for instance in instances)


SERVICE_LOOKUPS = [service, LookupLocalService, route]
READ_ALL = "node:r:* service:r:*"


@pytest.mark.parametrize("lookup", SERVICE_LOOKUPS)
@pytest.mark.parametrize(
    ("rules", "is_visible"),
    [("service:r:web node:r:n1.rack", True), ("service:r:*", False), ("node:r:*", False)],
)
async def test_instance_needs_both_permissions_and_a_missing_one_is_recorded(
    rules, is_visible, lookup
):
    server = Server(rules)
    TOKEN.set("t")
    assert nodes_of(await server.ask(lookup("WEB", "V1.2"))) == ["n1.rack"] * is_visible
    assert [*server.resolver.denials.by_token()] == ([] if is_visible else ["of-t"])
    assert nodes_of(await server.ask(lookup("web", "other"))) == []
    assert nodes_of(await server.ask(lookup("unknown", None))) == []


@pytest.mark.parametrize("rules", [READ_ALL, f"{READ_ALL} service:-:other", ""])
async def test_existence_of_subdomains_and_the_reason_for_an_empty_result_need_permission(
    rules: str,
) -> None:
    server, may_read = Server(rules), bool(rules)
    server.add("n2", ServiceRecord("db", "db"), CheckRecord("c", "c", "critical", service_id="db"))
    set_policy(server.view, "v3.blue.api", "web=1")
    for lookup in (
        service("WEB", "2"),
        route("WEB", "2"),
        route("API"),
        route("api", "blue"),
        node("RACK"),
    ):
        assert (await server.ask(lookup)).has_names_below is may_read
    for lookup in (LookupLocalService("web", "2"), LookupLocalService("api", None)):
        assert (await server.ask(lookup) is None) is may_read
    for lookup in (service("web", "3"), route("web", "3"), route("api", "3"), node("shelf")):
        assert not (await server.ask(lookup)).has_names_below
    for lookup in (node("n1.rack"), node(NODE_ID[:8])):
        assert bool((await server.ask(lookup)).node) is may_read
    found = await server.ask(service("DB"))
    assert (found.instances, found.absence) == ([], "outage" if may_read else "nothing")


@pytest.mark.parametrize("rules", [READ_ALL, f"{READ_ALL} service:-:api"])
async def test_routing_policy_applies_only_if_the_token_can_read_it(rules: str) -> None:
    server, may_read = Server(rules), rules == READ_ALL
    set_policy(server.view, "api", "web=1")
    found = await server.ask(route("API"))
    assert (nodes_of(found), found.is_plain) == (["n1.rack"] * may_read, not may_read)
    assert (await server.ask(LookupLocalService("API", None)) is None) is may_read
    assert [target.datacenter for target in found.targets] == ["dc1"]


async def test_name_with_instances_resolves_even_if_a_subdomain_has_a_policy() -> None:
    server = Server()
    set_policy(server.view, "blue.web", "web=1")
    assert nodes_of(await server.ask(LookupLocalService("web", None))) == ["n1.rack"]


async def test_policy_without_instances_has_subdomains_only_if_its_service_has_tags() -> None:
    server = Server()
    server.add("n2", ServiceRecord("db", "db"))
    for name, tag, is_parent in (("web", None, True), ("web", "blue", False), ("db", None, False)):
        set_policy(server.view, f"{tag}.{name}" if tag else name, "gone=1")
        assert (await server.ask(route(name, tag))).has_names_below is is_parent
    set_policy(server.view, "blue.db", "gone=1")
    assert (await server.ask(route("db"))).has_names_below


@pytest.mark.parametrize(("rules", "token"), [(None, ""), (READ_ALL, ANONYMOUS), (READ_ALL, "t")])
async def test_target_in_another_datacenter_is_looked_up_with_the_callers_token(
    rules, token
) -> None:
    (instance,) = (await Server().ask(service("web"))).instances
    pool = ServicePool.of([unpack_instance(instance).answer], None)
    server = Server(rules, others := Mock(live_service=Mock(return_value=pool)))
    set_policy(server.view, "api", "web.service.dc2=1")
    TOKEN.set("t" if token == "t" else None)
    found = await server.ask(route("api"))
    assert (nodes_of(found), found.targets[0].datacenter) == (["n1.rack"], "dc2")
    assert others.live_service.call_args.args[0].token == token


async def test_result_is_bounded_and_always_has_the_callers_own_instance(monkeypatch) -> None:
    monkeypatch.setattr(remote_methods, "INSTANCES_MAX", 2)
    server, starting, instance = Server(), Server(), ServiceRecord("db", "db", port=1)
    starting.add("starting", instance)
    for number in range(9):
        server.add(f"n{number}", instance)
    set_policy(server.view, "api", "db=1")
    own = pack_rows([*starting.view.service_rows("db")])
    for lookup in (service("db"), route("api"), route("api", own=own)):
        samples = []
        for number in range(10):
            CALLER.set(f"10.0.1.{number}")
            samples.append(nodes_of(await server.ask(lookup)))
        assert {len(sample) for sample in samples} == {2}
        assert len({*map(tuple, samples)}) > 1
    assert all("starting" in sample for sample in samples)


@pytest.mark.parametrize("lookup", SERVICE_LOOKUPS)
async def test_result_names_its_suspected_nodes(lookup) -> None:
    server = Server()
    for name in ("n1.rack", "other"):
        server.view.suspects.update(name, is_suspected=True)
    found = await server.ask(lookup("web", None))
    assert getattr(found, "targets", [found])[0].suspects == ["n1.rack"]


@pytest.mark.parametrize("sync", [Sync.SYNCING, Sync.PARTIAL])
async def test_incomplete_catalog_gives_no_empty_result_and_none_at_all_to_a_starting_agent(sync):
    server = Server()
    server.readiness.change(sync)
    for lookup in (service("web"), node("n1.rack")):
        assert isinstance(await outcome_of(server.ask(lookup)), RpcError) is (sync is Sync.SYNCING)
    for lookup in (service("db"), node("n2"), LookupLocalService("web", None), route("web")):
        assert isinstance(await outcome_of(server.ask(lookup)), RpcError)


async def test_empty_route_is_an_error_if_the_catalog_became_incomplete_during_the_lookup() -> None:
    def look_up(_: object) -> ServicePool:
        server.readiness.change(Sync.PARTIAL)
        return ServicePool(None)

    server = Server(others=Mock(live_service=look_up))
    set_policy(server.view, "api", "web.service.dc2=1")
    assert isinstance(await outcome_of(server.ask(route("api"))), RpcError)


@pytest.mark.parametrize(
    ("kind", "name", "changed", "wait_s", "timeout_s", "waited_s"),
    [
        (LookupService, "db", "n2", 60, inf, 5),
        (LookupService, "web", "n2", 60, 30, 30),
        (LookupService, "web", "n2", 30, 60, 30),
        (LookupService, "web", "n2", inf, inf, remote_methods.WAIT_S_MAX),
        (LookupNode, "n2", "n2", 60, inf, 5),
        (LookupNode, "bbbbbbbb", "n2", 60, inf, 5),
        (LookupNode, "n2", "n3", 60, inf, 60),
        (LookupNode, "n2", "n3", 60, 30, 30),
    ],
)
def test_lookup_blocks_until_its_name_changes_or_its_time_is_up(
    kind, name, changed, wait_s, timeout_s, waited_s
):
    async def main() -> None:
        server, loop = Server(), asyncio.get_running_loop()
        version = (await server.ask(kind(name, None, "", 0.0))).version
        loop.call_later(5, server.add, changed, ServiceRecord("db", "db"))
        await server.ask(kind(name, None, version, wait_s), timeout_s)
        assert loop.time() == pytest.approx(waited_s, abs=0.5)

    virtual.run(main())


async def test_unknown_token_does_not_get_the_permissions_of_the_anonymous_token() -> None:
    server = Server(READ_ALL)
    TOKEN.set("unknown")
    assert nodes_of(await server.ask(service("web"))) == []


@pytest.mark.parametrize(("rule", "absence"), [("Db", "outage"), ("db", "nothing")])
async def test_reason_for_an_empty_result_needs_access_to_the_registered_spelling(rule, absence):
    server = Server(f"node:r:* service:r:{rule}")
    server.add("n2", ServiceRecord("db", "Db"), CheckRecord("c", "c", "critical", service_id="db"))
    assert (await server.ask(service("db"))).absence == absence


@pytest.mark.parametrize(
    ("rules", "absence"), [("service:r:db", "outage"), ("service:r:* service:-:db", "nothing")]
)
async def test_reason_for_an_empty_result_needs_access_to_a_service_without_history(rules, absence):
    server = Server(f"node:r:* {rules}")
    for body in ServiceRecord("db", "db"), CheckRecord("c", "c", "critical", service_id="db"):
        server.view.apply(RecordChanged(ExternalNode("n1.rack"), *body_key(body)[1:], None, body))
    assert (await server.ask(service("db"))).absence == absence


async def test_instance_of_a_node_that_is_not_in_the_catalog_is_not_returned() -> None:
    server = Server()
    for body in (NodeRecord("gone", "10.0.0.2", "dc1"), ServiceRecord("web", "web")):
        server.view.apply(RecordChanged(OwnNode("id"), *body_key(body)[1:], None, body))
    assert nodes_of(await server.ask(service("web"))) == ["n1.rack"]


async def test_tags_match_policies_and_parent_names_in_any_case() -> None:
    server = Server()
    server.add("n2", ServiceRecord("db", "db", tags=("v1.Blue",)))
    set_policy(server.view, "blue.api", "web=1")
    assert (await server.ask(service("db", "BLUE"))).has_names_below
    assert await server.ask(LookupLocalService("db", "BLUE")) is None
    assert nodes_of(await server.ask(route("api", "BLUE"))) == ["n1.rack"]


@pytest.mark.parametrize(("readable", "is_parent"), [("n2", True), ("n3", False)])
async def test_only_the_tags_of_readable_instances_make_a_parent_name(readable, is_parent) -> None:
    server = Server(f"service:r:* node:r:{readable}")
    server.add("n2", ServiceRecord("db", "db", tags=("v1.Blue", "other")))
    server.add("n3", ServiceRecord("db", "db", tags=("other",)))
    assert (await server.ask(service("db", "blue"))).has_names_below is is_parent


async def test_service_names_match_policies_and_parent_names_in_any_case() -> None:
    server = Server()
    set_policy(server.view, "api", "web=1")
    assert nodes_of(await server.ask(route("API"))) == ["n1.rack"]
    assert await server.ask(LookupLocalService("API", None)) is None
    assert (await server.ask(service("WEB", "2"))).has_names_below
    assert await server.ask(route("WEB")) == await server.ask(route("web"))
