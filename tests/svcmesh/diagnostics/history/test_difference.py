from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.view.change_log import Change, ChangeKind
from svcmesh.diagnostics.history.difference import Difference, Downtime, Versions, compare
from svcmesh.store.state.steps import at_once
from tests.svcmesh.diagnostics.history.test_grouping import health


def tally(name: str, old: str, new: str, node: str = "") -> Change:
    return Change(5.0, ChangeKind.TALLY, node, service=name, old=old, new=new, is_news=False)


def found(
    *changes: Change, old: tuple[Change, ...] = (), rights: Authorizer = EVERYTHING
) -> Difference:
    steps = compare(changes, old, since_utc=0.0, until_utc=1000.0, sight=ResultFilter(rights))
    return at_once(steps)


def test_versions_and_what_is_new_or_gone_by_name() -> None:
    difference = found(
        tally("web", '{"1":6}', '{"1":4,"2":2}'),
        tally("old", '{"":1}', ""),
        tally("web", '{"1":4,"2":2}', '{"2":6}'),
        tally("new", "", '{"":1}'),
        tally("", "", "1", node="n2"),
        tally("", "1", "", node="n1"),
    )
    assert difference.services == [
        Versions("new", {}, {"": 1}),
        Versions("old", {"": 1}, {}),
        Versions("web", {"1": 6}, {"2": 6}),
    ]
    assert (difference.new_nodes, difference.gone_nodes) == (["n2"], ["n1"])


def test_what_changed_and_changed_back_is_no_difference() -> None:
    there, gone = tally("web", "", '{"":1}'), tally("web", '{"":1}', "")
    assert found(there, gone).services == []


def test_outages_are_added_up_by_service_with_the_longest_of_an_instance() -> None:
    difference = found(
        health(100, "n1", "passing", "critical"),
        health(110, "n2", "passing", "critical"),
        health(160, "n1", "critical", "passing"),
        health(200, "n1", "passing", "critical"),
        health(230, "n1", "critical", "passing"),
        health(120, "n2", "critical", "passing"),
    )
    assert difference.out == [Downtime("web", False, 90.0, 2, False)]


def test_what_was_out_before_counts_from_the_beginning_and_what_is_out_until_now() -> None:
    assert found(health(100, "n1", "critical", "passing")).out == [Downtime("web", False, 100.0, 1)]
    assert found(health(900, "n1", "passing", "critical")).out == [
        Downtime("web", False, 100.0, 1, True)
    ]
    old = health(-50, "n1", "passing", "critical")
    assert found(old=(old,)).out == [Downtime("web", False, 1000.0, 1, True)]


def test_a_check_that_has_not_run_and_a_maintenance_are_no_outages() -> None:
    unrun = health(100, "n1", "", "critical", is_news=False)
    maintenance = Change(1.0, ChangeKind.HEALTH, "n1", check_id="_node_maintenance", new="critical")
    assert found(unrun, health(101, "n1", "", "passing"), maintenance).out == []


def test_nobody_is_told_of_what_he_may_not_read() -> None:
    rights = Authorizer([Rule(Resource.SERVICE, "web", False, AccessLevel.READ)])
    difference = found(
        tally("web", "", "{}"), tally("db", "", "{}"), tally("", "", "1", node="n1"),
        health(1, "n1", "passing", "critical"), rights=rights,
    )  # fmt: skip
    assert ([one.service for one in difference.services], difference.new_nodes) == (["web"], [])
    assert difference.out == []
