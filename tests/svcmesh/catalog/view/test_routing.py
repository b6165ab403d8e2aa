"""The view's table of routing policies."""

from svcmesh.catalog.view.view import NO_NODE
from svcmesh.routing.definition import parse_policy
from tests.svcmesh.catalog.view.nodes import delete, put, view_with

PLAIN, TAGGED = parse_policy("Web", {}), parse_policy("Blue.Web", {})


def test_policies_are_found_in_any_case():
    view = view_with()
    view.apply(put(PLAIN, NO_NODE), put(TAGGED, NO_NODE))
    table = view.routing
    assert table.get("WEB") is table.find("WEB", None) is PLAIN
    assert table.get("BLUE.web") is table.find("WEB", "BLUE") is TAGGED
    assert table.get("db") is table.find("db", None) is table.find("web", "green") is None
    assert table.tags("WEB") == ["blue"]


def test_service_is_listed_until_its_last_policy_is_deleted_and_listeners_see_each_change():
    view, seen = view_with(), []
    view.routing.listen(seen.append)
    view.apply(put(PLAIN, NO_NODE), put(TAGGED, NO_NODE))
    for policy, services in [(PLAIN, {"web"}), (PLAIN, {"web"}), (TAGGED, set())]:
        view.apply(delete(policy, NO_NODE))
        assert view.routing.services == services
    assert seen == [PLAIN, TAGGED] * 2


def test_rewritten_policy_keeps_its_create_index():
    view = view_with()
    for _ in range(2):
        view.apply(put(PLAIN, NO_NODE))
    assert [(row.create_index, row.modify_index) for row in view.routing] == [(101, 102)]
