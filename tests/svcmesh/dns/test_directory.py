"""The DNS directory backed by the catalog."""

import asyncio
from random import Random

import pytest
from msgspec.structs import replace

from dnsserver.directory.directory import Directory, ServerAnswer
from dnsserver.directory.instances import NodeAnswer, ServiceAnswer
from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource, Rule
from svcmesh.acl.denials import missing_rules
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import (
    CheckRecord,
    HealthStatus,
    Kind,
    NodeRecord,
    ServiceRecord,
    TaggedAddress,
)
from svcmesh.catalog.replica.changes import (
    ExternalNode,
    NodeHealthChanged,
    NodeUnbound,
    RecordChanged,
)
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.answers import instance_answer
from svcmesh.catalog.view.view import CatalogView
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc.token_context import TOKEN
from tests.dnsserver.fakes import Client, query
from tests.support.builders import (
    new_acl_resolver,
    new_catalog_directory,
    new_remote_dns_endpoint,
    reconfigure_directory,
)
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.dns.views import WEB, A, put, view_with_web
from tests.svcmesh.net.rpc.wire import handler_of


def directory(view: CatalogView, *, only_passing: bool = False, ready: bool = True) -> Directory:
    return new_catalog_directory(
        view, is_ready=lambda: ready, rng=Random(1), only_passing=only_passing
    )


DB = NodeRecord("DB.example", "10.0.0.7", "dc1")
NODE_A = NodeAnswer("a", "10.0.0.1", {"k": "v"})


def test_a_passing_instance_has_its_passing_weight() -> None:
    assert directory(view_with_web()).service("WEB", None).instances() == (
        ServiceAnswer(NODE_A, "web", "", 80, 10, ("Blue",)),
    )


@pytest.mark.parametrize(("tag", "count"), [("blue", 1), ("BLUE", 1), ("green", 0)])
def test_tag_matching_is_case_insensitive(tag: str, count: int) -> None:
    assert len(directory(view_with_web()).service("web", tag)) == count


def test_an_unknown_service_has_no_instances() -> None:
    assert not len(directory(view_with_web()).service("db", None))


def test_only_passing_can_be_reconfigured() -> None:
    view = view_with_web()
    put(view, Kind.CHECK, "c", CheckRecord(id="c", name="c", status=HealthStatus.WARNING))
    found = new_catalog_directory(view, is_ready=lambda: True, rng=Random(1))
    assert len(found.service("web", None)) == 1
    reconfigure_directory(found, only_passing=True)
    assert len(found.service("web", None)) == 0
    reconfigure_directory(found, only_passing=False)
    assert len(found.service("web", None)) == 1


def test_names_denied_by_acls_appear_unknown() -> None:
    view = view_with_web()
    hidden: list[RequiredAccess] = []
    found = new_catalog_directory(
        view,
        is_ready=lambda: True,
        rng=Random(1),
        authorizer=Authorizer(()),
        on_hidden=hidden.append,
    )
    assert len(found.service("web", None)) == 0
    assert found.node("a") is None
    assert found.node("nobody") is None
    assert [(need.resource, need.name) for need in hidden] == [("service", "web"), ("node", "a")]
    assert found.node_by_address("10.0.0.1") is None
    service = Rule(Resource.SERVICE, "web", False, AccessLevel.READ)
    reconfigure_directory(found, only_passing=False, authorizer=Authorizer((service,)))
    assert len(found.service("web", None)) == 0
    node = Rule(Resource.NODE, "", True, AccessLevel.READ)
    reconfigure_directory(found, only_passing=False, authorizer=Authorizer((service, node)))
    assert len(found.service("web", None)) == 1
    assert found.node("a") == NODE_A


@pytest.mark.parametrize(
    ("status", "service_id", "only_passing", "weights"),
    [
        (HealthStatus.WARNING, "web-1", False, [2]),
        (HealthStatus.WARNING, "", False, [2]),
        (HealthStatus.WARNING, "web-1", True, []),
        (HealthStatus.CRITICAL, "web-1", False, []),
        (HealthStatus.CRITICAL, "", False, []),
        (HealthStatus.PASSING, "web-1", True, [10]),
        (HealthStatus.CRITICAL, "other", False, [10]),
        ("strange", "web-1", False, [1]),
        ("strange", "web-1", True, []),
    ],
)
def test_service_and_node_checks_determine_inclusion_and_weight(
    status: str, service_id: str, only_passing: bool, weights: list[int]
) -> None:
    view = view_with_web()
    put(view, Kind.CHECK, "c", CheckRecord("c", "c", status, service_id=service_id))
    found = directory(view, only_passing=only_passing).service("web", None)
    assert [answer.weight for answer in found.instances()] == weights


def test_failed_node_resolves_but_its_instances_do_not() -> None:
    view = view_with_web()
    view.apply(NodeHealthChanged(A, is_alive=False))
    assert directory(view).service("web", None).instances() == ()
    assert directory(view).node("A") == NODE_A


@pytest.mark.parametrize(
    ("name", "is_found"), [(A, True), ("AAAAAAAA", True), ("aaaaaaaa-1", False), ("aa", False)]
)
def test_node_resolves_by_at_least_eight_digits_of_its_id(name: str, is_found: bool) -> None:
    view = view_with_web()
    denied = new_catalog_directory(
        view, is_ready=lambda: True, rng=Random(1), authorizer=Authorizer(())
    )
    assert directory(view).node(name) == (NODE_A if is_found else None)
    assert denied.node(name) is None


def test_left_node_and_its_services_are_removed() -> None:
    view = view_with_web()
    view.apply(NodeUnbound(A))
    assert directory(view).service("web", None).instances() == ()
    assert directory(view).node("a") is None


def test_zero_weight_is_preserved() -> None:
    view = view_with_web()
    put(view, Kind.SERVICE, "w", ServiceRecord("w", "zero", weight_passing=0))
    (answer,) = directory(view).service("zero", None).instances()
    assert answer.weight == 0


def test_ipv4_and_ipv6_tagged_addresses_are_included() -> None:
    view = view_with_web()
    tagged = {"lan_ipv4": "10.0.0.1", "lan_ipv6": "fd00::1", "wan": "198.51.100.1"}
    put(view, Kind.NODE, "", NodeRecord("a", "10.0.0.1", "dc1", tagged_addresses=tagged))
    of_instance = {"lan_ipv6": TaggedAddress("fd00::80", 8080), "lan": TaggedAddress("10.1.1.1", 1)}
    put(view, Kind.SERVICE, "w", ServiceRecord("w", "dual", tagged_addresses=of_instance))
    (answer,) = directory(view).service("dual", None).instances()
    assert (answer.node.lan_ipv4, answer.node.lan_ipv6) == ("10.0.0.1", "fd00::1")
    assert (answer.lan_ipv4, answer.lan_ipv6) == ("", "fd00::80")


@pytest.mark.parametrize(
    ("registered", "asked"),
    [
        ("FD00:0:0::1", "fd00::1"),
        ("fd00::0001", "fd00::1"),
        ("::ffff:10.0.0.9", "10.0.0.9"),
        ("10.0.0.9", "10.0.0.9"),
    ],
)
def test_address_lookup_matches_any_notation(registered: str, asked: str) -> None:
    view = view_with_web()
    put(view, Kind.NODE, "", NodeRecord("a", registered, "dc1"))
    put(view, Kind.SERVICE, "w", ServiceRecord("w", "other", address=registered))
    found = directory(view)
    node = found.node_by_address(asked)
    assert node is not None
    assert node.name == "a"
    assert [answer.service for answer in found.services_by_address(asked)] == ["other"]


def test_addresses_are_looked_up_for_nodes_and_instances() -> None:
    view = view_with_web()
    put(view, Kind.SERVICE, "w", ServiceRecord("w", "other", address="10.9.9.9"))
    found = directory(view)
    assert found.node_by_address("10.0.0.1") == NODE_A
    assert found.node_by_address("10.9.9.9") is None
    assert [answer.service for answer in found.services_by_address("10.9.9.9")] == ["other"]


def test_servers_are_live_agents_with_the_consul_service() -> None:
    view = view_with_web()
    put(view, Kind.SERVICE, "consul", ServiceRecord("consul", "consul", port=8300))
    external = ExternalNode("e")
    view.apply(RecordChanged(external, Kind.NODE, "", None, NodeRecord("e", "10.0.0.2", "dc1")))
    forged = ServiceRecord("consul", "consul")
    view.apply(RecordChanged(external, Kind.SERVICE, "consul", None, forged))
    assert directory(view).servers() == (ServerAnswer("a", "10.0.0.1"),)
    view.apply(NodeHealthChanged(A, is_alive=False))
    assert directory(view).servers() == ()


def test_directory_reports_lowercase_datacenter_and_readiness() -> None:
    found = directory(view_with_web(), ready=False)
    assert (found.datacenter, found.is_ready) == ("dc1", False)


def test_suffixes_of_dotted_names_exist_while_the_names_do() -> None:
    view = view_with_web()
    client = Client(directory(view))
    names = ("example.node.svcmesh", "2.web.service.svcmesh")
    assert [client.ask(name).rcode for name in names] == ["NXDOMAIN", "NXDOMAIN"]

    put(view, Kind.SERVICE, WEB.id, replace(WEB, tags=("V1.2",)))
    view.apply(RecordChanged(ExternalNode("db.example"), Kind.NODE, "", None, DB))
    assert [client.ask(name).rcode for name in names] == ["NOERROR", "NOERROR"]

    put(view, Kind.SERVICE, WEB.id, WEB)
    view.apply(RecordChanged(ExternalNode("db.example"), Kind.NODE, "", DB, None))
    assert [client.ask(name).rcode for name in names] == ["NXDOMAIN", "NXDOMAIN"]


def test_remote_lookup_is_filtered_by_the_callers_token() -> None:
    tokens = Tokens({"see": "service:r:* node:r:*", "anonymous": ""})
    own = AgentTokenStore(load_config({"dev": True}, []).acl, GroupCommitter(DataDir(None)))

    async def ask(token: str | None) -> tuple[int, bool]:
        resolver = new_acl_resolver(own, tokens, node_name="n1")
        names = new_remote_dns_endpoint(
            view_with_web(), Readiness(Sync.COMPLETE), rng=Random(1), resolver=resolver
        )
        TOKEN.set(token)
        _, found, *_ = await handler_of(names.methods, "names.service")(["web", None, "", 0.0], 1.0)
        _, node, *_ = await handler_of(names.methods, "names.node")(["a", None, "", 0.0], 1.0)
        return len(found), node is not None

    assert asyncio.run(ask("see")) == (1, True)
    assert asyncio.run(ask(None)) == (0, False)
    assert asyncio.run(ask("unknown")) == (0, False)


@pytest.mark.parametrize(
    ("permissions", "rules"),
    [
        ("node:r:*", ['service "web" { policy = "read" }']),
        ("service:r:*", ['node "a" { policy = "read" }']),
        ("service:r:* node:r:*", []),
    ],
)
async def test_remote_lookup_records_the_permission_that_hides_all_instances(
    permissions: str, rules: list[str]
) -> None:
    own = AgentTokenStore(load_config({"dev": True}, []).acl, GroupCommitter(DataDir(None)))
    resolver = new_acl_resolver(own, Tokens({"caller": permissions}), node_name="n1")
    names = new_remote_dns_endpoint(
        view_with_web(), Readiness(Sync.COMPLETE), rng=Random(1), resolver=resolver
    )
    TOKEN.set("caller")
    await handler_of(names.methods, "names.service")(["web", None, "", 0.0], 1.0)
    denials = resolver.denials.by_token().get("of-caller", [])
    assert [rule for rule, _ in missing_rules(denials)] == rules


def test_unknown_names_do_not_evict_cached_responses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found = directory(view_with_web())
    asked, look_up = [], found.service
    monkeypatch.setattr(found, "service", lambda *name: asked.append(name) or look_up(*name))
    client = Client(found)
    web = query("web.service.consul")
    client.raw(web)
    for number in range(5000):
        client.raw(query(f"x{number}.service.consul"))
        client.raw(query(f"x{number}.node.consul"))
    client.raw(web)
    assert asked.count(("web", None)) == 1


@pytest.mark.parametrize(
    ("tagged", "expected"),
    [
        ({"wan": "192.0.2.1", "wan_ipv6": "2001:db8::1"}, ("192.0.2.1", "", "2001:db8::1")),
        (
            {"wan": "192.0.2.1", "wan_ipv4": "10.0.0.1", "lan_ipv6": "fd00::1"},
            ("192.0.2.1", "", ""),
        ),
        ({"wan": "10.0.0.1", "lan_ipv6": "fd00::1"}, ("10.0.0.1", "", "fd00::1")),
        ({"wan_ipv4": "192.0.2.1"}, ("10.0.0.1", "192.0.2.1", "")),
    ],
)
def test_other_datacenters_get_the_wan_address_of_each_family(
    tagged: dict[str, str], expected: tuple[str, str, str]
) -> None:
    view = view_with_web()
    put(view, Kind.NODE, "", NodeRecord("a", "10.0.0.1", "dc1", tagged_addresses=tagged))
    addresses = {tag: TaggedAddress(address, 80) for tag, address in tagged.items()}
    put(view, Kind.SERVICE, WEB.id, replace(WEB, address="10.0.0.1", tagged_addresses=addresses))
    found = instance_answer(view.service("web")[0], prefers_wan=True)
    for one in found, found.node:
        assert (one.address, one.lan_ipv4, one.lan_ipv6) == expected


def test_tagged_lan_addresses_have_reverse_names() -> None:
    view = view_with_web()
    found = directory(view)
    put(
        view,
        Kind.NODE,
        "",
        NodeRecord("a", "10.0.0.1", "dc1", tagged_addresses={"lan_ipv6": "fd00::1"}),
    )
    tagged = {"lan_ipv6": TaggedAddress("fd00::2", 80)}
    put(view, Kind.SERVICE, WEB.id, replace(WEB, tagged_addresses=tagged))
    assert found.node_by_address("fd00::1") == found.node("a")
    assert [one.service for one in found.services_by_address("fd00::2")] == ["web"]
    put(view, Kind.NODE, "", NodeRecord("a", "10.0.0.1", "dc1"))
    put(view, Kind.SERVICE, WEB.id, WEB)
    assert (found.node_by_address("fd00::1"), found.services_by_address("fd00::2")) == (None, ())
