"""Tests of the command `compare`, and of its scores."""

import subprocess
import sys

import pytest

from tests.simulation.comparison.command import KINDS, worse_kinds
from tests.simulation.comparison.schedules import STEP_S, random_schedule, score_schedule
from tests.simulation.comparison.scoring import ERRORS
from tests.simulation.comparison.totals import total_of
from tests.simulation.comparison.versions import ROOT, Version
from tests.simulation.model.runner import split_steps

RELEASE_1_5_0, RELEASE_1_6_0 = "7ac6b305", "fc7c3f1b"


def score(**figures):
    return dict.fromkeys(KINDS, 0) | figures


def test_improvement_of_one_kind_does_not_hide_a_regression_of_another():
    assert worse_kinds([(score(missing=900), score(dead=60))] * 3) == ["dead"]


@pytest.mark.parametrize(("old_s", "new_s"), [(0, 5), (500, 540)])
def test_increase_within_the_noise_is_not_listed(old_s, new_s):
    assert worse_kinds([(score(dead=old_s), score(dead=new_s))] * 3) == []


def test_increase_with_only_one_timing_is_not_listed():
    assert worse_kinds([(score(), score(dead=60)), *[(score(), score())] * 2]) == []


@pytest.mark.parametrize(
    ("changes_s", "is_flagged"),
    [
        ([], False),
        ([0] * 100, False),
        ([1] * 7, False),
        ([1] * 8 + [0] * 92, True),
        ([1] * 20 + [-90], True),
        ([9] * 30 + [-1] * 20, False),
        ([-1] * 20, False),
    ],
)
def test_loss_is_consistent_if_far_more_schedules_get_worse_than_better(changes_s, is_flagged):
    pairs = [(score(dead=100), score(dead=100 + change_s)) for change_s in changes_s]
    assert total_of("dead", pairs).is_consistent_loss == is_flagged


@pytest.mark.parametrize("kind", ["requests", "bytes", "lines"])
@pytest.mark.parametrize(
    ("factor", "is_flagged", "is_listed"),
    [(1.01, False, False), (1.1, True, False), (2, True, True)],
)
def test_cost_is_flagged_or_listed_by_the_size_of_its_increase(kind, factor, is_flagged, is_listed):
    pairs = [(score(**{kind: 100_000}), score(**{kind: 100_000 * factor}))] * 10
    assert total_of(kind, pairs).is_consistent_loss == is_flagged
    assert worse_kinds(pairs) == [kind] * is_listed


def test_total_shows_the_sums_and_the_flag():
    total = total_of("dead", [(score(dead=6), score(dead=12))] * 10)
    assert str(total) == "dead=60->120 (worse in 10, better in 0): a consistent loss"


def test_every_step_of_a_random_schedule_has_a_fixed_duration():
    used = {line[0] for seed in range(300) for line in split_steps(random_schedule(seed))[1:]}
    assert (
        {"degrade_uplink", "cut_zones", "duplicate", "reuse_address", "idle"}
        <= used
        <= STEP_S.keys()
    )


def test_saved_score_of_the_same_source_is_reused(tmp_path):
    file = tmp_path / "scores"
    file.write_text('["a", "cluster s1", 1, {"dead": 1}]\n["b", "cluster s1", 1, {"dead": 2}]\n')
    assert Version("old", "a", None, file).score("cluster s1", 1) == {"dead": 1}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("wait 3", score()),
        ("power_off c1; wait 2", score(dead=2, stale=2)),
        ("power_off c1; idle 1; wait 1", score(dead=1, stale=1)),
        ("block all c1; wait 2", score(unreachable=4, stale=2)),
        ("block gossip c1; deploy c1; wait 2", score(missing=2, dead=2)),
    ],
)
def test_score_counts_each_second_of_each_agent(cluster, steps, expected):
    found = score_schedule(cluster, f"cluster s1 c1; {steps}")
    assert score(**{kind: found[kind] for kind in ERRORS}) == expected


@pytest.mark.slow
def test_local_lookups_and_the_steps_cost_nothing(cluster):
    assert score_schedule(cluster, "cluster s1; wait 3") == score()


@pytest.mark.slow
def test_requests_data_and_log_lines_of_agents_are_counted(cluster):
    found = score_schedule(cluster, "cluster s1 t1; deploy s1; idle 10")
    assert 18 <= found["requests"] <= 30  # Each server pings the other once a second.
    assert found["bytes"] > 20 * found["requests"]
    assert found["lines"] > 0


@pytest.mark.slow
def test_healthy_single_instance_of_a_failed_host_counts_as_empty(cluster):
    assert score_schedule(cluster, "cluster s1 c1 c2; block gossip c2; wait 15")["empty"] > 0


@pytest.mark.slow
def test_lookup_without_a_result_counts_as_failed(cluster):
    schedule = "cluster s1 c1; power_off s1; kill c1; wipe c1; start c1; wait 3"
    assert score_schedule(cluster, schedule)["failed"] >= 3


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the simulated kernel needs Linux")
def test_gradual_partition_is_listed_as_worse_in_1_6_0():
    schedule = (
        "cluster s1 c1 c2 c3; degrade_uplink clients c2 c3; wait 8; cut_uplink c2 c3; wait 60"
    )
    command = [sys.executable, "-m", "tests.simulation", "compare", RELEASE_1_5_0, RELEASE_1_6_0]
    done = subprocess.run(
        [*command, "--count=1", "--schedule", schedule], cwd=ROOT, capture_output=True, text=True
    )
    if f"cannot read {RELEASE_1_5_0}" in done.stderr:
        pytest.skip("1.5.0 is not in this clone; git fetch --unshallow fetches it")
    assert f"seed 1 is worse (unreachable): {schedule}" in done.stdout, done.stdout + done.stderr
    assert "Totals of 1 schedules:\nmissing=" in done.stdout
    assert done.returncode == 1
