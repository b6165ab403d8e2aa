"""The number of visible checks, on which the interval for check output depends."""

from svcmesh.catalog.records import (
    CheckRecord,
    HealthStatus,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import (
    NodeBound,
    OwnNode,
)
from tests.svcmesh.catalog.view.nodes import view_with
from tests.svcmesh.catalog.view.views import A, changed, view_of, web_on_a


def test_count_follows_the_visible_checks() -> None:
    view = view_of(web_on_a())
    before = view.count_checks()
    assert before == len([*view.checks_in_state("any")])
    for record, more in (
        (CheckRecord(id="c", name="c", status=HealthStatus.CRITICAL, service_id="db"), 0),
        (ServiceRecord(id="db", name="db"), 1),
        (CheckRecord(id="c", name="c", status=HealthStatus.PASSING, service_id="db"), 1),
    ):
        view.apply(changed(OwnNode(A), record))
        assert view.count_checks() == before + more


def test_changing_the_case_of_a_node_name_keeps_the_count() -> None:
    view = view_with(a=[])
    view.apply(NodeBound("a", "A", is_alive=True))
    assert view.count_checks() == 1
