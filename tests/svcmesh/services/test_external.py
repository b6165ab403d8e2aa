"""Which records a catalog registration or a transaction writes and deletes."""

from contextlib import asynccontextmanager

import pytest

from svcmesh.catalog.records import RECORD_BYTES_MAX, CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.services.definitions.external import (
    Deregistration,
    RegistrationError,
    parse_registration,
)
from svcmesh.services.external import (
    plan_deregistration,
    plan_registration,
    renamed_nodes,
    repeats_agent_node,
)
from svcmesh.services.external_txn import CatalogDraft, parse_operation
from tests.svcmesh.services.host import new_catalog

NODE_ID, OTHER_ID, AGENT_ID = (f"00000000-0000-0000-0000-00000000000{last}" for last in "abc")
FAR = {"Node": "Far", "Address": "192.0.2.1"}


@pytest.fixture
@asynccontextmanager
async def view():
    """Provide a catalog with agents, external nodes, and a node whose record has not arrived."""
    catalog = new_catalog()
    catalog.member_alive("Node", "id", is_peer=True)
    catalog.put_own(NodeRecord("Node", "192.0.2.9", "dc1"))
    catalog.member_alive("peer", AGENT_ID, is_peer=True)
    catalog.put_external("anonymous", NodeRecord("anonymous", "192.0.2.2", "dc1"))
    catalog.put_external("partial", ServiceRecord("db", "db"))
    catalog.put_external("Far", NodeRecord("Far", "192.0.2.1", "dc1", id=NODE_ID))
    catalog.put_external("Far", ServiceRecord("db", "postgres", ("v1",)))
    catalog.put_external("Far", CheckRecord("old", "old", "passing", service_id="db"))
    yield catalog.view
    await catalog.close()


def node(verb, **fields):
    return parse_operation(Kind.NODE, {"Verb": verb, "Node": fields})


def service(verb, on="Far", **fields):
    body = {"ID": "db", "Service": "postgres", **fields}
    return parse_operation(Kind.SERVICE, {"Verb": verb, "Node": on, "Service": body})


def check(verb, check_id, **fields):
    return parse_operation(
        Kind.CHECK, {"Verb": verb, "Check": {"Node": "FAR", "CheckID": check_id, **fields}}
    )


def last_step(view, *operations):
    return [*map(CatalogDraft(view).apply, operations)][-1]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"Node": "node"}, "use the API of its agent"),
        ({"ID": AGENT_ID}, "reserved by an agent"),
        ({"Service": {"Service": "web", "Meta": {"consul-x": ""}}}, "Invalid Service Meta"),
        ({"Check": {"Name": "c", "ServiceID": "web"}}, "Missing service registration"),
    ],
)
async def test_invalid_registration_is_rejected(view, fields, error):
    with pytest.raises(RegistrationError, match=error):
        plan_registration(parse_registration(FAR | fields), view)


async def test_node_of_an_agent_cannot_be_deregistered(view):
    with pytest.raises(RegistrationError, match="use the API of its agent"):
        plan_deregistration(Deregistration("Node"), view)


async def test_repeated_registration_of_an_external_node_is_still_a_write(view):
    assert not repeats_agent_node(parse_registration(FAR), view)


@pytest.mark.parametrize(
    ("fields", "written", "removed"),
    [
        ({"ID": NODE_ID}, ["Far"], []),
        ({"Node": "new"}, ["new"], []),
        ({"Node": "anonymous", "ID": NODE_ID}, ["anonymous"], ["far"]),
        ({"Node": "anonymous", "ID": NODE_ID, "SkipNodeUpdate": True}, [], []),
        ({"Node": "partial", "SkipNodeUpdate": True}, ["partial"], []),
    ],
)
async def test_node_is_renamed_only_if_its_id_is_written_under_another_name(
    view, fields, written, removed
):
    registration = parse_registration(FAR | fields)
    assert [body.name for body in plan_registration(registration, view)] == written
    assert renamed_nodes(registration, view) == removed


async def test_check_gets_the_name_of_its_service_whatever_it_claims(view):
    claim = {"Name": "c", "ServiceID": "db", "ServiceName": "other"}
    (record,) = last_step(view, check("set", "c", **claim)).bodies
    assert (record.service_name, record.service_tags) == ("postgres", ("v1",))
    renaming = FAR | {"Service": {"ID": "db", "Service": "mysql"}, "Check": claim}
    assert plan_registration(parse_registration(renaming), view)[-1].service_name == "mysql"


@pytest.mark.parametrize(
    ("operations", "error"),
    [
        ([node("bogus", **FAR)], "unknown Node verb"),
        ([node("set", Node="new", ID="bad")], "Bad node ID"),
        ([node("set", Node="new", ID=AGENT_ID)], "reserved by an agent"),
        ([node("set", Node="anonymous", ID=NODE_ID)], "belongs to another node"),
        ([node("delete")], "Must provide node"),
        ([node("delete", ID=OTHER_ID)], "Must provide node"),
        ([service("delete", on="Node")], "use the API of its agent"),
        ([service("set", on="partial")], "Missing node registration"),
        ([service("set", Meta={"consul-x": ""})], "Invalid Service Meta"),
        ([check("set", "c", Notes="n" * RECORD_BYTES_MAX)], "a record "),
        ([check("delete-cas", "missing")], 'failed to delete check "missing"'),
        ([check("set", "c"), check("cas", "c")], 'failed to set check "c"'),
        ([service("delete"), check("get", "old")], "doesn't exist"),
    ],
)
async def test_invalid_operation_is_rejected(view, operations, error):
    with pytest.raises(RegistrationError, match=error):
        last_step(view, *operations)


@pytest.mark.parametrize(
    ("operations", "name"),
    [
        ([node("get", ID=NODE_ID.upper())], "Far"),
        ([node("set", Node="new", ID=OTHER_ID)], "new"),
        ([node("set", Node="new")], "new"),
        ([node("set", **FAR, ID=NODE_ID)], "Far"),
        ([node("cas", Node="partial")], "partial"),
        ([service("get", Service="")], "Far"),
        ([service("delete"), service("cas")], "Far"),
    ],
)
async def test_valid_operation_returns_its_record(view, operations, name):
    step = last_step(view, *operations)
    assert (step.node, step.shows) == (name, operations[-1].key)


@pytest.mark.parametrize(
    ("deletion", "deleted"),
    [
        (check("delete", "db"), ["db"]),
        (service("delete"), ["old", "new", "db"]),
        (node("delete", **FAR), ["old", "new", "disk", "db", ""]),
    ],
)
async def test_deletion_includes_exactly_the_dependent_records(view, deletion, deleted):
    step = last_step(view, check("set", "new", ServiceID="db"), check("set", "disk"), deletion)
    assert [record_id for _, record_id in step.keys] == deleted


@pytest.mark.parametrize(
    ("field", "kind"), [("check_id", Kind.CHECK), ("service_id", Kind.SERVICE)]
)
async def test_deregistering_a_check_or_a_service_keeps_its_node(view, field, kind):
    request = Deregistration(FAR["Node"], **{field: "x"})
    assert plan_deregistration(request, view) == ((kind, "x"),)
