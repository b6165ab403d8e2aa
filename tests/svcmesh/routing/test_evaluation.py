"""The order of a routing policy's rules, with a source that returns what the test says."""

import pytest

from svcmesh.cluster.wan.distances import OtherDatacenters
from svcmesh.routing.definition import parse_policy
from svcmesh.routing.evaluation import UnknownDatacenter, Unreachable, evaluate, local_services
from tests.svcmesh.routing.scripted_source import IN_ZONE, Source


def decide(source: Source, targets: dict[str, int] | None = None, **fields: object):
    """Return the step and all chosen instances, or None if something must be fetched first."""
    listed = [{"Name": name, "Weight": weight} for name, weight in (targets or {}).items()]
    decision = evaluate(parse_policy("web", {"Targets": listed, **fields}), source, IN_ZONE)
    if decision is None:
        return None
    return decision.step, [one for choice in decision.choices for one in choice.instances]


@pytest.mark.parametrize(
    ("min_healthy", "expected"), [(3, ("targets", [1, 2, 3])), (4, ("failover", [4, 5, 6, 7]))]
)
def test_min_healthy_counts_all_targets_of_a_stage_together(min_healthy, expected):
    source = Source({"a": [1, 2], "b": [3], "spare": [4, 5, 6, 7]})
    assert decide(source, {"a": 1, "b": 1}, Failover=["spare"], MinHealthy=min_healthy) == expected


def test_stage_with_too_few_instances_is_used_even_if_one_of_its_targets_has_none():
    assert decide(Source({"a": [1]}), {"a": 1, "b": 1}, MinHealthy=2) == ("targets", [1])


def test_fail_open_uses_only_local_targets_with_a_weight():
    source = Source({"a failing": [1], "b failing": [2], "c@dc2 failing": [3], "d failing": [4]})
    targets = {"a": 1, "b": 0, "c.service.dc2": 1}
    assert decide(source, targets, Failover=["d"], FailOpen=True) == ("fail-open", [1])
    assert decide(source, targets) == ("none", [])


def test_last_known_instances_are_used_if_fail_open_finds_none():
    source = Source({"web@dc2": Unreachable(), "web@dc3": Unreachable([1])}, ["dc2", "dc3"])
    assert decide(source, NearestN=2, FailOpen=True) == ("stale", [1])
    assert decide(source, Failover=["web.service.dc2"], FailOpen=True) == ("unreachable", [])


@pytest.mark.parametrize(
    ("results", "expected"),
    [
        ([Unreachable([2]), [3], [4]], ("failover", [3])),
        ([Unreachable(), Unreachable(), [4]], ("failover", [4])),
        ([UnknownDatacenter(None), [3], [4]], ("failover", [3])),
        ([Unreachable([2]), [], [4]], ("stale", [2])),
        ([Unreachable(), [], [4]], ("unreachable", [])),
        ([[], Unreachable([3]), [4]], ("none", [])),
    ],
)
def test_only_datacenters_that_respond_count_toward_nearest_n(results, expected):
    names = ["dc2", "dc3", "dc4"]
    source = Source({f"web@{dc}": one for dc, one in zip(names, results, strict=True)}, names)
    assert decide(source, NearestN=1) == expected


@pytest.mark.parametrize(
    ("near", "unmeasured", "expected"),
    [
        ([2], [4], ("failover", [2])),
        ([], [4], ("failover", [4])),
        ([], Unreachable(), ("unreachable", [])),
        ([], [], ("none", [])),
    ],
)
def test_datacenter_of_unknown_distance_is_tried_after_the_nearest(near, unmeasured, expected):
    results = {"web@dc2": near, "web@dc3": [3], "web@dc4": unmeasured}
    source = Source(results, OtherDatacenters(["dc2", "dc3"], ["dc4"]))
    assert decide(source, NearestN=1) == expected


@pytest.mark.parametrize(
    ("second", "first_choice", "shared"),
    [
        (Unreachable([2], 89), [3], [3]),
        (Unreachable([2], 91), [2], [2, 3]),
        (Unreachable([2], 111), [2], [2]),
        (Unreachable([], 111), [3], [3]),
    ],
)
def test_last_known_instances_are_those_that_were_reachable_last(second, first_choice, shared):
    source = Source({"web@dc2": second, "web@dc3": Unreachable([3], 100)}, ["dc2", "dc3"])
    names = ["web.service.dc2", "web.service.dc3"]
    assert decide(source, Failover=names) == decide(source, NearestN=1) == ("stale", first_choice)
    assert decide(source, dict.fromkeys(names, 1)) == ("stale", shared)


@pytest.mark.parametrize(
    ("results", "nearest", "fields"),
    [
        ({"web": None}, (), {}),
        ({"web failing": None}, (), {"FailOpen": True}),
        ({"web": [1], "web zone": None}, (), {"Prefer": "zone"}),
        ({}, None, {"NearestN": 1}),
    ],
)
def test_nothing_is_decided_while_a_needed_result_is_missing(results, nearest, fields):
    assert decide(Source(results, nearest), **fields) is None


def test_all_targets_of_a_stage_are_fetched_at_the_same_time():
    source = Source({"a@dc2": None, "b@dc3": None})
    assert decide(source, {"a.service.dc2": 1, "b.service.dc3": 1}) is None
    assert source.asked == ["a@dc2", "b@dc3"]


def test_list_of_datacenters_matters_only_with_nearest_n():
    source = Source({}, OtherDatacenters(is_complete=False))
    assert decide(source) == ("none", [])
    assert decide(source, NearestN=1) == ("unreachable", [])


def test_prefer_narrows_fail_open_but_not_a_remote_target():
    source = Source({"web failing": [1, 2], "web failing zone": [2], "a@dc2": [3], "a zone": [4]})
    assert decide(source, Prefer="zone", FailOpen=True) == ("fail-open", [2])
    assert decide(source, {"a.service.dc2": 1}, Prefer="zone") == ("targets", [3])


def test_target_with_weight_0_does_not_make_a_split():
    targets = [{"Name": "a", "Weight": 0}, {"Name": "b"}]
    assert not evaluate(
        parse_policy("web", {"Targets": targets}), Source({"b": [1]}), IN_ZONE
    ).is_split


def test_policy_depends_only_on_the_local_services_among_its_targets():
    policy = parse_policy("web", {"Failover": ["a.service.dc1", "b.service.dc2"]})
    assert local_services(policy, "dc1") == ("web", "a")
