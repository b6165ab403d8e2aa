"""The instances that a routing policy chooses on a cut-off agent. Each letter is one's node.

The agent reaches a, b and c. The nodes w to z are silent, E is external, and R is remote.
"""

import pytest

from svcmesh.catalog.view.suspects import Suspects
from svcmesh.routing.definition import parse_policy
from svcmesh.routing.evaluation import Unreachable, evaluate
from svcmesh.routing.reach import ReachEvaluator
from tests.svcmesh.routing.scripted_source import IN_ZONE, Source

REMOTE = "web.service.dc2"
SPARES = {"Failover": ["spare", "last"]}
TWO = {"MinHealthy": 2, **SPARES}


def split(*names):
    return {"Targets": [{"Name": name} for name in names]}


@pytest.fixture
def suspects():
    suspects = Suspects()
    suspects.set_reach(silent=frozenset("wxyz"), reached=frozenset("abc"))
    return suspects


def decide(suspects, fields, source):
    return ReachEvaluator(suspects, iter).evaluate(parse_policy("web", fields), source, IN_ZONE)


def remote_requests(source):
    return [name for name in source.asked if "@" in name]


@pytest.mark.parametrize(
    ("fields", "instances", "step", "expected"),
    [
        (SPARES, {"web": "wx", "spare": "a", "last": "bc"}, "failover", "a"),
        (SPARES, {"web": "w", "spare": "x", "last": "a"}, "failover", "a"),
        (SPARES, {"web": "w", "spare": "E", "last": "a"}, "failover", "a"),
        (TWO, {"web": "wx", "spare": "a", "last": "bc"}, "failover", "bc"),
        (TWO, {"web": "wx", "spare": "ay", "last": "bc"}, "failover", "ay"),
        (TWO, {"web": "a", "spare": "wx", "last": "b"}, "targets", "a"),
        (split("web", "new"), {"web": "wx", "new": "a"}, "targets", "a"),
        (split("web", "new") | TWO, {"web": "w", "new": "a", "spare": "bc"}, "failover", "bc"),
        (split("web", "new", REMOTE), {"web": "w", "new": "a", "web@dc2": "w"}, "targets", "aw"),
        (split("web", REMOTE) | TWO, {"web": "a", "spare": "wx", "web@dc2": ""}, "targets", "a"),
        (
            split("web", REMOTE) | SPARES,
            {"web": "w", "web@dc2": Unreachable("R"), "spare": "a"},
            "failover",
            "a",
        ),
        (
            split("web", REMOTE) | SPARES | {"MinHealthy": 3},
            {"web": "a", "web@dc2": "R", "spare": "wxy"},
            "targets",
            "a",
        ),
        (
            {"Failover": [REMOTE, "last"]},
            {"web": "w", "web@dc2": "R", "last": "a"},
            "failover",
            "a",
        ),
        ({"Prefer": "zone"}, {"web": "wab", "web zone": "w", "web region": "wa"}, "targets", "wa"),
        ({"Prefer": "zone"}, {"web": "wab", "web zone": "w", "web region": "w"}, "targets", "wab"),
        (
            {"Prefer": "zone"} | SPARES,
            {"web": "w", "spare": "ab", "spare zone": "b"},
            "failover",
            "b",
        ),
    ],
)
def test_silent_target_or_locality_counts_as_empty(suspects, fields, instances, step, expected):
    source, usual = Source(instances), Source(instances)
    decision = decide(suspects, fields, source)
    assert (decision.step, "".join(one.instances for one in decision.choices)) == (step, expected)
    assert decision.stage in dict(decision.reached)
    evaluate(parse_policy("web", fields), usual, IN_ZONE)
    assert remote_requests(source) == remote_requests(usual)


UNCHANGED = {
    "nothing in reach": (SPARES, {"web": "w", "spare": "x"}),
    "target partly in reach": (TWO, {"web": "aw", "spare": "bc"}),
    "external target": (SPARES, {"web": "Ew", "spare": "a"}),
    "external failover": (SPARES, {"web": "w", "spare": "E"}),
    "weight 0": (
        {"Targets": [{"Name": "new", "Weight": 0}, {"Name": "web"}]},
        {"web": "w", "new": "a"},
    ),
    "remote failover": ({"Failover": [REMOTE], "NearestN": 1}, {"web": "w", "web@dc2": "a"}),
    "remote failover in use": ({"Failover": [REMOTE, "last"]}, {"web@dc2": "w", "last": "a"}),
    "remote share": (split("web", REMOTE) | SPARES, {"web": "w", "web@dc2": "R", "spare": "a"}),
    "failing instance in reach": ({"FailOpen": True}, {"web": "w", "web failing": "aw"}),
    "fail-open": (
        split("web", "new") | {"FailOpen": True},
        {"web failing": "w", "new failing": "a"},
    ),
}


@pytest.mark.parametrize("case", UNCHANGED)
def test_decision_is_the_same_as_on_an_agent_that_is_not_cut_off(suspects, case):
    fields, instances = UNCHANGED[case]
    source, usual = Source(instances, ["dc3"]), Source(instances, ["dc3"])
    assert decide(suspects, fields, source) == evaluate(parse_policy("web", fields), usual, IN_ZONE)
    assert remote_requests(source) == remote_requests(usual)


@pytest.mark.parametrize("instances", [{"web": "a", "spare": "b"}, {"web": "w", "spare": "a"}])
def test_policy_fails_over_neither_from_nor_to_a_suspected_neighbor(suspects, instances):
    suspects.update("a", is_suspected=True)
    assert decide(suspects, SPARES, Source(instances)).step == "targets"


def test_remaining_targets_of_a_split_count_together_for_min_healthy(suspects):
    source = Source({"web": "w", "old": "a", "new": "b", "spare": "cc"})
    assert decide(suspects, split("web", "old", "new") | TWO, source).step == "targets"


def test_silent_target_is_kept_if_omitting_is_disabled(suspects):
    suspects.configure(is_omitting=False)
    assert decide(suspects, SPARES, Source({"web": "w", "spare": "a"})).step == "targets"


@pytest.mark.parametrize("pending", ["web", "spare", "spare zone"])
def test_decision_waits_for_instances_that_are_still_being_loaded(suspects, pending):
    source = Source({"web": "w", "spare": "a"} | {pending: None})
    assert decide(suspects, {"Prefer": "zone"} | SPARES, source) is None
