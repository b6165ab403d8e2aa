"""A catalog registration requires write access to everything that it creates or replaces."""

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager

import pytest
from msgspec.structs import replace

from dnsserver.names import CONNECT
from gossip.wire.messages import Coordinate
from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess
from svcmesh.acl.catalog_permissions import (
    deregistration_permissions,
    operation_permissions,
    registration_permissions,
    service_permissions,
)
from svcmesh.catalog.records import (
    CheckRecord,
    Kind,
    MeshServiceRecord,
    NodeId,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.changes import ExternalNode, NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.view import CatalogView
from svcmesh.services.definitions.external import Deregistration, Registration
from svcmesh.services.external_txn import Operation
from tests.svcmesh.agent.acl_server import AclServer, acl_server
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as, rules
from tests.svcmesh.api.client import serving

REGISTER = "/v1/catalog/register"
NODE = {"Node": "host", "Address": "10.0.0.1", "ID": "11111111-2222-4333-8444-555555555555"}
DB = {"ID": "db-1", "Service": "db"}


@pytest.fixture
def server() -> AbstractAsyncContextManager[AclServer]:
    return acl_server()


async def assert_requires(server: AclServer, body: object, *needed: str) -> None:
    """Check that write access to all of `needed` is enough, and that each of them is necessary."""
    for lacking in (*needed, None):
        rules = [f'{name} {{ policy = "write" }}' for name in needed if name != lacking]
        token = await server.create_token("\n".join(rules))
        answer = await server.http("PUT", REGISTER, body, token)
        assert answer.status == (403 if lacking else 200), (lacking, answer.text)


async def test_registration_requires_access_to_what_it_creates_replaces_or_renames(
    server: AclServer,
) -> None:
    await assert_requires(server, {**NODE, "Service": DB}, 'node "host"', 'service "db"')
    # A check belongs to its registered service, not to the name that it gives.
    check = {"CheckID": "c", "Name": "c", "ServiceID": "db-1", "ServiceName": "web"}
    await assert_requires(server, {**NODE, "Check": check}, 'service "db"')
    replacement = {**NODE, "Service": {**DB, "Service": "web"}}
    await assert_requires(server, replacement, 'service "db"', 'service "web"')
    await assert_requires(server, {**NODE, "Node": "new"}, 'node "host"', 'node "new"')


async def test_service_whose_node_record_has_not_arrived_is_protected_from_replacement() -> None:
    agent = agent_with_acls(Tokens({"t": "node:w:host service:w:web"}))
    agent.change(ExternalNode("host"), ServiceRecord(id="db-1", name="db", port=1))
    assert agent.view.node("host") is None
    async with serving(agent) as client:
        replacement = {**NODE, "Service": {**DB, "Service": "web"}}
        answer = await call_as(client, "t", "PUT", REGISTER, replacement)
    assert answer.status == 403
    assert "'service:write' on \"db\"" in answer.text


HOST = NodeRecord("Host", "10.0.0.1", "dc1", id=NODE["ID"])
NEW = NodeRecord("new", "10.0.0.2", "dc1")
WEB = ServiceRecord("web-1", "web")


def check(check_id: str, service_id: str = "") -> CheckRecord:
    return CheckRecord(check_id, "c", "passing", service_id=service_id, service_name="claimed")


def catalog() -> CatalogView:
    """Return the node `Host`, with the service `db` and checks, and the agent `Agent`."""
    agent = NodeId("aaaaaaaa-0000-0000-0000-000000000000")
    view = CatalogView(local_node_id=agent, datacenter="dc1", index_start=1)
    of_host = HOST, ServiceRecord("db-1", "db"), check("of-node"), check("of-db", "db-1")
    for owner, body in [
        *((ExternalNode("host"), body) for body in of_host),
        (ExternalNode("without-id"), replace(NEW, name="without-id")),
        (OwnNode(agent), replace(NEW, name="Agent", id=agent)),
    ]:
        view.apply(RecordChanged(owner, *body_key(body)[1:], None, body))
    view.apply(NodeBound(agent, "Agent", is_alive=True))
    return view


def written(needs: Iterable[RequiredAccess]) -> set[str]:
    """Return the resources on which `needs` require write access."""
    return {f"{one.resource}:{one.name}" for one in needs if one.access is AccessLevel.WRITE}


@pytest.mark.parametrize(
    ("service", "names"),
    [
        (WEB, ["web"]),
        (MeshServiceRecord("g", "gateway"), ["gateway"]),
        (MeshServiceRecord("p", "proxy", stands_for="db"), ["proxy", "db"]),
        (ServiceRecord("s", f"{CONNECT}db"), [f"{CONNECT}db", "db"]),
        (ServiceRecord("s", f"{CONNECT.upper()}db"), [f"{CONNECT.upper()}db", "db"]),
    ],
)
def test_service_requires_access_to_every_name_under_which_it_is_found(service, names) -> None:
    assert written(service_permissions(service)) == {f"service:{name}" for name in names}


MOVED = replace(HOST, address="10.0.0.9")


@pytest.mark.parametrize(
    ("registration", "needed"),
    [
        (Registration("Host", HOST), ""),
        (Registration("Host", replace(HOST, datacenter="")), ""),
        (Registration("Host", MOVED), "node:Host"),
        (Registration("Host", MOVED, keeps_node=True), ""),
        (Registration("HOST", replace(MOVED, name="HOST", id="")), "node:HOST node:Host"),
        (Registration("agent", replace(NEW, name="agent")), "node:agent node:Agent"),
        (Registration("new", NEW), "node:new"),
        (Registration("new", NEW, keeps_node=True), "node:new"),
        (Registration("new", replace(NEW, id=HOST.id)), "node:new node:Host"),
        (Registration("Host", HOST, service=WEB), "service:web"),
        (Registration("Host", HOST, service=replace(WEB, id="db-1")), "service:web service:db"),
        (Registration("Host", HOST, checks=(check("c"),)), "node:Host"),
        (Registration("Host", HOST, checks=(check("c", "db-1"),)), "service:db"),
        (Registration("Host", HOST, checks=(check("c", "gone"),)), "service:claimed"),
        (Registration("new", NEW, checks=(check("c", "db-1"),)), "node:new service:claimed"),
        (Registration("Host", HOST, checks=(check("of-node", "db-1"),)), "node:Host service:db"),
        (Registration("Host", HOST, service=WEB, checks=(check("c", "web-1"),)), "service:web"),
        (
            Registration("Host", HOST, service=WEB, checks=(check("of-db", "web-1"),)),
            "service:web service:db",
        ),
    ],
)
def test_registration_requires_access_to_what_it_writes_or_replaces(registration, needed) -> None:
    assert written(registration_permissions(registration, catalog())) == {*needed.split()}


@pytest.mark.parametrize(
    ("removal", "needed"),
    [
        (Deregistration("HOST"), "node:Host"),
        (Deregistration("new"), "node:new"),
        (Deregistration("new", service_id="db-1"), "node:new"),
        (Deregistration("Host", service_id="db-1"), "service:db"),
        (Deregistration("Host", service_id="gone"), "node:Host"),
        (Deregistration("Host", service_id="gone", check_id="of-db"), "node:Host"),
        (Deregistration("Host", check_id="of-db"), "service:db"),
        (Deregistration("Host", check_id="of-node"), "node:Host"),
        (Deregistration("Host", check_id="gone"), "node:Host"),
    ],
)
def test_deregistration_requires_access_to_what_it_removes_or_to_the_node(removal, needed) -> None:
    view, of_nodes = catalog(), Authorizer(rules("node:w:*"))
    assert written(deregistration_permissions(removal, Authorizer(()), view)) == {needed}
    assert of_nodes.first_missing(deregistration_permissions(removal, of_nodes, view)) is None


@pytest.mark.parametrize(
    ("kind", "node", "item_id", "record", "needed"),
    [
        (Kind.NODE, "HOST", "", None, "node:HOST node:Host"),
        (Kind.NODE, "new", "", NEW, "node:new"),
        (Kind.SERVICE, "Host", "web-1", WEB, "service:web"),
        (Kind.SERVICE, "new", "web-1", WEB, "service:web"),
        (Kind.SERVICE, "Host", "db-1", replace(WEB, id="db-1"), "service:web service:db"),
        (Kind.SERVICE, "Host", "db-1", None, "service:db"),
        (Kind.SERVICE, "Host", "gone", None, "node:Host"),
        (Kind.SERVICE, "new", "db-1", None, "node:new"),
        (Kind.CHECK, "Host", "c", check("c", "db-1"), "service:db"),
        (Kind.CHECK, "Host", "of-db", check("of-db"), "node:Host service:db"),
        (Kind.CHECK, "Host", "of-db", None, "service:db"),
        (Kind.CHECK, "Host", "of-node", None, "node:Host"),
        (Kind.CHECK, "Host", "gone", None, "node:Host"),
        (Kind.CHECK, "new", "gone", None, "node:new"),
    ],
)
def test_transaction_step_requires_access_to_what_it_writes_replaces_or_deletes(
    kind, node, item_id, record, needed
) -> None:
    step = Operation("delete" if record is None else "set", kind, node, id=item_id, record=record)
    assert written(operation_permissions(step, catalog())) == {*needed.split()}


def test_coordinate_of_a_node_does_not_make_a_registration_a_change_to_the_node() -> None:
    view, located = catalog(), replace(HOST, coordinate=Coordinate((0.0,) * 8, 1.5, 0.0, 1e-5))
    view.apply(RecordChanged(ExternalNode("host"), Kind.NODE, "", HOST, located))
    assert not written(registration_permissions(Registration("Host", HOST), view))


def test_external_node_that_an_agent_hides_is_protected_under_its_own_spelling() -> None:
    view, hidden = catalog(), replace(NEW, name="AGENT", id="id")
    view.apply(RecordChanged(ExternalNode("agent"), Kind.NODE, "", None, hidden))
    renaming = Registration("new", replace(NEW, id="id"))
    assert written(registration_permissions(renaming, view)) == {"node:new", "node:AGENT"}
