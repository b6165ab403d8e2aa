"""The groups in the lists of latest changes."""

from msgspec.structs import replace

from svcmesh.catalog.history.change_log import Change
from svcmesh.diagnostics.history.latest import CHANGES_MAX, latest_groups
from svcmesh.lib.loop.time_slicing import run_sliced
from tests.svcmesh.diagnostics.history.helpers import K, health


async def groups_of(*changes):
    return await run_sliced(latest_groups(changes[::-1], lambda one: one.node != "hidden"))


def outage(at_utc, node="n1"):
    return health(at_utc, node, "passing", "critical", "no"), health(
        at_utc + 3, node, "critical", "passing"
    )


async def test_failures_of_several_instances_are_dated_and_sorted_by_the_first():
    first, *others = (health(8 * n, f"n{n}", "passing", "critical") for n in range(5))
    joined = Change(4, K.NODE_JOINED, "other")
    groups = await groups_of(first, joined, *others, health(33, "hidden", "passing", "critical"))
    assert [(one.at_utc, one.count) for one in groups] == [(4, 1), (0, 5)]


def of_service(name, at_utc, old="passing", new="critical", text="disk full"):
    fields = {"service": name, "service_id": name, "check_id": name}
    return replace(health(at_utc, "n1", old, new, text), check=f"Service '{name}' check", **fields)


async def test_services_that_fail_together_with_the_same_output_share_a_line():
    groups = await groups_of(of_service("a", 0), of_service("b", 1), of_service("c", 2, text="no"))
    assert [(one.at_utc, [*one.services]) for one in groups] == [(2, ["c"]), (0, ["b", "a"])]


async def test_shared_line_does_not_date_a_failure_before_the_recovery_that_preceded_it():
    recovery = of_service("b", 2, "critical", "passing", "")
    groups = await groups_of(of_service("a", 0), recovery, of_service("b", 5))
    assert [one.at_utc for one in groups] == [5, 2, 0]


async def test_flapping_check_is_one_line_and_an_earlier_outage_keeps_its_own():
    groups = await groups_of(*outage(0), *outage(1000), *outage(1030), *outage(1060))
    found = [(one.at_utc, one.count, one.new, one.text) for one in groups]
    assert found == [(1063, 6, "passing", "no"), (3, 1, "passing", ""), (0, 1, "critical", "no")]


async def test_group_that_the_limit_cuts_off_is_partial_unless_it_is_of_failed_nodes():
    names = [f"n{number}" for number in range(CHANGES_MAX + 1)]
    later = Change(100, K.NODE_LEFT, "other")
    for what, expected in (
        (K.NODE_JOINED, (CHANGES_MAX - 1, True)),
        (K.NODE_FAILED, (len(names), False)),
    ):
        groups = await groups_of(*(Change(1, what, name) for name in names), later)
        assert [(one.count, one.is_partial) for one in groups] == [(1, False), expected]
