"""Each kind of change wakes exactly the watches that it affects, and advances their indexes."""

from functools import partial

import pytest
from msgspec.structs import replace

from dnsserver.names import CONNECT
from gossip.wire.messages import Coordinate
from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, NodeBound, NodeUnbound, OwnNode
from svcmesh.catalog.view import topics
from svcmesh.catalog.view.view import NO_NODE
from svcmesh.routing.definition import parse_policy
from tests.svcmesh.catalog.view.nodes import (
    check,
    delete,
    maintenance,
    node,
    put,
    sidecar,
    view_with,
)
from tests.svcmesh.queries.records import query_record

WEB, POLICY = ServiceRecord("web", "Web"), parse_policy("web", {})
B, HIDDEN = OwnNode("b"), OwnNode("hidden")
HERE = Coordinate((0.0,) * 8, 1.0, 0.0, 0.0)


def named_topics():
    return {
        "nodes": topics.NODES,
        "services": topics.SERVICES,
        "instances": topics.INSTANCES,
        "checks": topics.CHECKS,
        "coordinates": topics.COORDINATES,
        "queries": topics.QUERIES,
        "policies": topics.POLICIES,
        "policy": topics.policy_topic("WEB"),
        "a": topics.node_topic("A"),
        "a-checks": topics.node_checks_topic("A"),
        "web": topics.service_topic("WEB"),
        "web-checks": topics.service_checks_topic("WEB"),
        "web-suspects": topics.suspects_topic("WEB"),
        "mesh-checks": topics.service_checks_topic(CONNECT + "web"),
    }


def new_view():
    view = view_with(a=[WEB, sidecar("WEB"), check("passing", "web"), maintenance("gone")], b=[WEB])
    view.apply(put(POLICY, NO_NODE), put(maintenance("gone"), HIDDEN))
    view.apply(put(node("external"), ExternalNode("external")))
    return view


def applying(*changes):
    return lambda view: view.apply(*changes)


ROWS, CHECKS = "instances a web", "checks a-checks"
HEALTH = f"{CHECKS} web-checks mesh-checks"
EVERYTHING = f"nodes services coordinates {ROWS} {HEALTH}"
CHANGES = {
    "same records": (applying(put(node("a")), put(WEB), put(check("passing", "web"))), ""),
    "port": (applying(put(replace(WEB, port=80))), ROWS),
    "tags": (applying(put(replace(WEB, tags=("blue",)))), f"services {ROWS}"),
    "new instance": (applying(put(replace(WEB, id="new"))), f"services {ROWS} web-checks"),
    "removed instance": (applying(delete(WEB, B)), "services instances web web-checks"),
    "address": (applying(put(node("a", "10.0.0.2"))), f"nodes {ROWS}"),
    "coordinate": (applying(put(node("a", coordinate=HERE))), "coordinates"),
    "both": (applying(put(node("a", "::1", coordinate=HERE))), f"nodes coordinates {ROWS}"),
    "agents' coordinates": (lambda view: view.touch_coordinates(), "coordinates"),
    "new node": (applying(put(node("new"), ExternalNode("new"))), "nodes coordinates"),
    "removed node": (applying(NodeUnbound("a")), EVERYTHING),
    "respelled node": (applying(NodeBound("a", "A", is_alive=True)), EVERYTHING),
    "failed node": (applying(NodeBound("a", "a", is_alive=False)), HEALTH),
    "lost node": (lambda view: view.mark_lost("a", is_lost=True), HEALTH),
    "lost external node": (lambda view: view.mark_lost("external", is_lost=True), ""),
    "lost unknown node": (lambda view: view.mark_lost("unknown", is_lost=True), ""),
    "suspicion": (lambda view: view.suspects.update("a", is_suspected=True), "web-suspects"),
    "status": (applying(put(check("critical", "web"))), f"{CHECKS} web-checks"),
    "maintenance": (applying(put(maintenance("web"))), HEALTH),
    "maintenance elsewhere": (applying(put(maintenance("web"), B)), "checks web-checks"),
    "retained maintenance": (applying(put(maintenance("other"))), CHECKS),
    "its end": (applying(delete(maintenance("gone"))), CHECKS),
    "orphaned check": (applying(put(orphan := check("critical", "x", "x")), delete(orphan)), ""),
    "hidden": (applying(put(maintenance("x"), HIDDEN), delete(maintenance("gone"), HIDDEN)), ""),
    "query": (applying(put(query_record(), NO_NODE)), "queries"),
    "policy": (applying(put(POLICY, NO_NODE)), "policies policy"),
    "deleted policy": (applying(delete(POLICY, NO_NODE)), "policies policy"),
    "other policy": (applying(delete(parse_policy("db", {}), NO_NODE)), "policies"),
    "policy of a node": (applying(put(POLICY)), ""),
}


@pytest.mark.parametrize(("change", "affected"), CHANGES.values(), ids=CHANGES)
def test_change_wakes_and_advances_only_the_topics_that_it_affects(change, affected):
    view, woken = new_view(), set()
    before = view.index
    for name, topic in named_topics().items():
        view.watch([topic], partial(woken.add, name))
    change(view)
    advanced = {name for name, one in named_topics().items() if view.topic_index([one]) > before}
    assert woken == advanced == set(affected.split())
    assert view.topic_index(named_topics().values()) == view.index == before + bool(affected)


def test_moved_node_wakes_the_watches_of_its_old_and_new_address():
    view, woken = view_with(a=[]), set()
    for address in ("10.0.0.1", "10.0.0.2", "10.0.0.3"):
        view.watch([topics.address_topic(address)], partial(woken.add, address))
    view.apply(put(node("a", "10.0.0.2")))
    assert woken == {"10.0.0.1", "10.0.0.2"}
    assert view.topic_index([topics.address_topic("10.0.0.1")]) == view.index


def test_all_topics_of_a_service_advance_with_its_first_and_last_instance():
    view, external = view_with(), ExternalNode("db")
    view.apply(put(node("db"), external))
    for change in put(WEB, external), delete(WEB, external):
        view.apply(change)
        assert {view.topic_index([one]) for one in topics.selection_topics("web")} == {view.index}


def test_changes_in_one_step_share_an_index_and_wake_watches_at_its_end():
    view, woken = view_with(a=[]), []
    before = view.index
    view.watch([topics.SERVICES], lambda: woken.append(view.index))
    with view.one_step():
        with view.one_step():
            view.apply(put(WEB))
        view.apply(put(sidecar()))
        assert woken == []
    assert woken == [before + 1]
    assert view.advance_index() == before + 2


def test_listeners_receive_the_instances_and_nodes_of_each_change():
    view, seen = view_with(a=[], b=[]), []
    view.listen(lambda rows, nodes: seen.append(([row.record.id for row in rows], [*nodes])))
    for change in (
        put(WEB),
        put(node("b", "10.0.0.2"), B),
        put(check("critical", "web")),
        put(POLICY, NO_NODE),
        put(replace(WEB, port=80)),
    ):
        view.apply(change)
    assert seen == [(["web"], []), ([], ["b"]), (["web"], []), (["web"], [])]
