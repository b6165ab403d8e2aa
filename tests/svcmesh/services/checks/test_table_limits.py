"""The bounds on the work of `CheckTable`, and on how long a pause can delay a check."""

from math import inf

import pytest

from svcmesh.services.checks.table import (
    BATCH,
    FIRST_RUN_SLOTS,
    FIRST_S_MAX,
    FIRST_S_MIN,
    SLOW_S,
    SPREAD_S_MAX,
    CheckConfig,
)
from svcmesh.services.definitions.checks import Alias
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.probes.tcp import TcpProbe
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING, Bench, check, results, ttl_check

OK = ProbeResult(PASSING, "ok")
EXPIRING = {"service_id": "web", "deregister_after_s": 60.0}


def hanging(count, **config):
    """Return a bench with `count` new checks, whose probes run until the test finishes them."""
    bench = Bench(CheckConfig(**config), lambda *_: None)
    bench.put(*(check(str(number)) for number in range(count)))
    return bench


def finish_all(bench):
    for run in [*bench.hanging]:
        bench.finish(run, OK)


def pause(bench, seconds):
    bench.now += seconds
    bench.run(0)


def test_backlog_of_probes_is_started_in_batches_and_counted_as_late():
    bench = hanging(4 * BATCH, probes_max=2 * BATCH)
    bench.run(20)
    finish_all(bench)
    bench.run(0)
    assert bench.batch_max == BATCH
    counters = bench.table.counters
    assert (counters["probes_started"], counters["probes_running"]) == (4 * BATCH, 2 * BATCH)
    assert counters["probes_late"] >= 2 * BATCH


@pytest.mark.parametrize(
    ("probes_max", "duration_s", "running"),
    [(4, SLOW_S, 4), (4, SLOW_S + 1, 2), (1, SLOW_S + 1, 1)],
)
def test_slow_checks_get_half_of_the_slots(probes_max, duration_s, running):
    bench = hanging(probes_max, probes_max=probes_max)
    bench.run(duration_s)
    finish_all(bench)
    bench.run(20)
    assert len(bench.hanging) == running
    finish_all(bench)
    bench.run(20)
    assert len(bench.hanging) == max(1, probes_max // 2)


@pytest.mark.parametrize(("result", "held_s"), [(OK, FIRST_S_MIN), (None, FIRST_S_MAX)])
def test_first_run_holds_its_slot_for_a_bounded_time(result, held_s):
    bench = Bench(outcome=lambda *_: result)
    bench.put(*(check(str(number), interval_s=3600.0) for number in range(FIRST_RUN_SLOTS + 1)))
    bench.run(0)
    bench.add(bench.table.handle_timer(now=bench.now))
    bench.run(FIRST_S_MAX)
    assert bench.starts_of(str(FIRST_RUN_SLOTS))[0] == pytest.approx(1000 + held_s)


@pytest.mark.parametrize("is_queued", [False, True])
def test_waiting_run_ends_with_the_definition_of_its_check(is_queued):
    bench = hanging(3, probes_max=1)
    if is_queued:
        bench.run(0)
    bench.add(bench.table.remove("1"))
    bench.put(check("2", TcpProbe("127.0.0.1:2")))
    for _ in range(3):
        bench.run(0)
        finish_all(bench)
    assert [check_id for _, check_id in bench.starts] == ["0", "2"]


def test_running_probe_survives_a_registration_but_not_a_removal():
    bench = hanging(1)
    bench.run(0)
    bench.put(check("0"))
    (run,) = bench.hanging
    bench.add(bench.table.remove("0"))
    assert bench.hanging == {}
    assert bench.table.handle_result("0", run, OK, now=bench.now) == []


def test_checks_that_start_together_keep_separate_phases():
    bench = Bench()
    bench.put(check("a"), check("b"))
    bench.run(30)
    assert {*bench.starts_of("a")} & {*bench.starts_of("b")} == {1000.0}


def test_probe_that_overran_its_interval_is_followed_at_once_by_one_more():
    bench = hanging(1)
    bench.run(100)
    bench.outcome = results(PASSING)
    finish_all(bench)
    bench.run(15)
    assert bench.starts_of("0") == [1000, 1100, 1110]


def test_each_run_is_postponed_by_one_pause_at_most():
    bench = Bench()
    bench.put(check(status=PASSING))
    pause(bench, 100)
    assert (bench.starts, bench.table.probes_late) == ([], 1)
    pause(bench, 10)
    assert len(bench.starts) == 1
    pause(bench, 100)
    assert len(bench.starts) == 1


@pytest.mark.parametrize("interval_s", [2.0, 86400.0])
@pytest.mark.parametrize("paused_s", [0, 100])
def test_new_or_missed_run_waits_for_its_interval_or_a_minute_at_most(interval_s, paused_s):
    bench = Bench()
    bench.put(check(status=PASSING, interval_s=interval_s))
    pause(bench, paused_s)
    bench.run(min(interval_s, SPREAD_S_MAX))
    assert len(bench.starts) == 1


def test_ttl_is_restarted_by_one_pause_per_heartbeat():
    bench = Bench()
    bench.put(ttl_check())
    for _ in range(2):
        bench.report(PASSING)
        pause(bench, 100)
        assert bench.table["c"].status is PASSING
        pause(bench, 100)
        assert bench.table["c"].output == "TTL expired"


@pytest.mark.parametrize(("latest_at", "status"), [(inf, PASSING), (1005.0, CRITICAL)])
def test_slow_start_does_not_renew_a_ttl_that_a_restart_has_renewed(latest_at, status):
    bench = Bench()
    bench.put(ttl_check(), state=OK)
    bench.table.restore_ttl("c", latest_at=latest_at)
    pause(bench, 100)
    assert bench.table["c"].status is status
    bench.run(10)
    assert (bench.table["c"].status, bench.table["c"].restored_until) == (CRITICAL, None)


@pytest.mark.parametrize(("paused_s", "deadline_at"), [(5, 1065), (500, 1090)])
def test_pause_extends_a_deadline_to_its_full_duration_at_most(paused_s, deadline_at):
    bench = Bench(outcome=lambda *_: None)
    bench.put(check("tcp", **EXPIRING), ttl_check(60.0, status=PASSING))
    bench.run(30)
    bench.table.handle_pause(paused_s, now=bench.now)
    bench.run(65)
    assert bench.published[-1] == (deadline_at, "c", "critical")
    assert bench.expired == [(deadline_at, "web")]


@pytest.mark.parametrize(("statuses", "expired"), [([CRITICAL], 1), ([CRITICAL, PASSING], 0)])
def test_alias_expires_its_service_unless_it_recovers(statuses, expired):
    bench = Bench()
    bench.put(check("c", Alias("db"), status=PASSING, **EXPIRING))
    for status in statuses:
        bench.add(bench.table.follow("c", status, "", now=bench.now))
    bench.run(60)
    assert (len(bench.expired), bench.table["c"].checked_at) == (expired, 1000)


def test_registering_again_does_not_confirm_a_status_from_before_a_crash():
    bench = Bench(outcome=results(CRITICAL))
    bench.put(check(failures_before_critical=3), state=OK)
    bench.table.run_soon("c", is_unconfirmed=True)
    bench.put(check(failures_before_critical=3))
    bench.run(0)
    assert bench.table["c"].status is CRITICAL


def test_new_output_of_a_passing_check_waits_for_the_update_interval():
    bench = Bench(CheckConfig())
    bench.put(ttl_check(status=PASSING))
    for output in ("one text", "another text"):
        bench.report(PASSING, output)
    assert len(bench.published) == 1


@pytest.mark.parametrize(("own_limit", "kept"), [(0, 20), (10, 10), (30, 20)])
def test_check_can_lower_the_output_limit_but_not_raise_it(own_limit, kept):
    bench = Bench(CheckConfig(output_bytes_max=20))
    bench.put(ttl_check(output_bytes_max=own_limit))
    bench.report(PASSING, "x" * kept)
    assert bench.table["c"].output == "x" * kept
    bench.report(PASSING, "x" * (kept + 1))
    assert bench.table["c"].output == f"{'x' * kept} ... (captured {kept} of {kept + 1} bytes)"
