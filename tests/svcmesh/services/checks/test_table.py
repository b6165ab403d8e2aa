from itertools import groupby
from math import inf
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.checks.table import (
    BATCH,
    FIRST_RUN_SLOTS,
    FIRST_S_MAX,
    CheckConfig,
    shorten,
)
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.probes.tcp import TcpProbe
from tests.support.builders import new_check_table
from tests.support.memory import retained_bytes
from tests.svcmesh.services.checks.tables import (
    CRITICAL,
    PASSING,
    WARNING,
    Bench,
    check,
    results,
    ttl_check,
)

# -- when probes run ----------------------------------------------------------------------------


def test_new_check_runs_within_a_second_regardless_of_interval() -> None:
    bench = Bench()
    bench.put(check(interval_s=3600.0))
    bench.run(1.0)
    assert len(bench.starts) == 1
    assert bench.statuses == ["critical", "passing"]


def test_retry_interval_applies_only_while_critical() -> None:
    bench = Bench(outcome=lambda _, __: ProbeResult(CRITICAL, "nobody listens"))
    bench.put(check(interval_s=10.0, retry_s=1.0))
    bench.run(20.0)
    assert len(bench.starts) in (20, 21, 22)
    bench.outcome = lambda _, __: ProbeResult(PASSING, "ok")
    bench.run(2.0)
    count = len(bench.starts)
    bench.run(40.0)
    assert len(bench.starts) - count == 4


def test_check_runs_at_a_fixed_rate_regardless_of_probe_duration() -> None:
    bench = Bench()
    bench.put(check(interval_s=10.0))
    bench.run(15.0)
    count, first = len(bench.starts), bench.starts[-1][0]

    def late(check_id: str, now: float) -> ProbeResult:
        bench.now += 0.3
        return ProbeResult(PASSING, "ok")

    bench.outcome = late
    bench.run(100.0)
    gaps = [at - first for at, _ in bench.starts[count:]]
    assert gaps == pytest.approx([10.0 * n for n in range(1, len(gaps) + 1)])


def test_two_runs_of_a_check_never_overlap() -> None:
    bench = Bench(outcome=lambda check_id, now: None)
    bench.put(check(interval_s=1.0))
    bench.run(30.0)
    assert len(bench.starts) == 1
    bench.finish(1, ProbeResult(CRITICAL, "slow"))
    bench.run(1.0)
    assert len(bench.starts) == 2


def test_missed_runs_are_skipped_after_a_pause() -> None:
    bench = Bench()
    bench.put(check(interval_s=10.0))
    bench.run(20.0)
    before = len(bench.starts)
    # The process was paused for ten minutes.
    bench.now += 600.0
    bench.run(10.0)
    assert len(bench.starts) - before <= 3


@pytest.mark.slow
@pytest.mark.parametrize(("status", "first_per_s"), [(PASSING, 0), (CRITICAL, 400)])
def test_runs_are_spread_over_the_interval_from_the_start(
    status: HealthStatus, first_per_s: int
) -> None:
    bench = Bench()
    bench.put(*[check(f"c{n}", interval_s=10.0, status=status) for n in range(5000)])
    begin = bench.now
    bench.run(60.0)
    seconds = [int(at - begin) for at, _ in bench.starts]
    by_second = [seconds.count(second) for second in range(60)]
    # 500 runs are due per second, within 25%, plus the first runs of critical checks.
    assert max(by_second[:10]) <= 625 + first_per_s
    assert all(375 <= count <= 625 for count in by_second[15:])
    assert bench.batch_max <= 3 * BATCH


def test_first_runs_are_limited_and_not_blocked_by_hanging_probes() -> None:
    bench = Bench(outcome=lambda check_id, now: None)
    bench.put(*[check(f"dead{n}", interval_s=3600.0) for n in range(20)], check("new"))
    bench.run(0.0)
    assert len(bench.hanging) == FIRST_RUN_SLOTS
    bench.run(21 / FIRST_RUN_SLOTS * FIRST_S_MAX)
    assert len(bench.starts_of("new")) == 1


def test_runs_missed_during_a_pause_are_spread_out() -> None:
    bench = Bench()
    bench.put(*[check(f"c{n}", interval_s=10.0, status=PASSING) for n in range(1000)])
    bench.run(30.0)
    before, bench.now = len(bench.starts), bench.now + 8.0
    begin = bench.now
    bench.run(8.0)
    first_second = [at for at, _ in bench.starts[before:] if at < begin + 1.0]
    assert 100 <= len(first_second) <= 300


def test_concurrent_probes_are_limited() -> None:
    bench = Bench(CheckConfig(probes_max=3), lambda check_id, now: None)
    bench.put(*[check(f"c{n}") for n in range(10)])
    bench.run(5.0)
    assert len(bench.hanging) == 3
    bench.finish(next(iter(bench.hanging)), ProbeResult(PASSING, "ok"))
    bench.run(0.1)
    assert len(bench.starts) == 4


def test_dead_targets_do_not_delay_the_others() -> None:
    def outcome(check_id: str, now: float) -> ProbeResult | None:
        return None if check_id.startswith("dead") else ProbeResult(PASSING, "ok")

    bench = Bench(CheckConfig(probes_max=10), outcome)
    bench.put(*[check(f"dead{n}") for n in range(100)])

    def time_out(seconds: int) -> None:
        for _ in range(seconds):
            bench.run(1.0)
            hanging, bench.hanging = bench.hanging, {}
            for run, check_id in hanging.items():
                bench.add(
                    bench.table.handle_result(
                        check_id, run, ProbeResult(CRITICAL, "timeout"), now=bench.now + 1
                    )
                )

    time_out(30)
    bench.put(check("alive", interval_s=2.0))
    time_out(30)
    assert len(bench.starts_of("alive")) >= 13


# -- thresholds ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("thresholds", "probes", "published"),
    [
        # Without thresholds, every result takes effect.
        ({}, [PASSING, CRITICAL, WARNING], ["passing", "critical", "warning"]),
        ({"success_before_passing": 3}, [PASSING] * 2 + [CRITICAL] + [PASSING] * 3, ["passing"]),
        ({"success_before_passing": 2}, [WARNING, PASSING, WARNING], ["passing", "warning"]),
        (
            {"failures_before_critical": 3},
            [PASSING, CRITICAL, CRITICAL, PASSING, CRITICAL, CRITICAL, CRITICAL],
            ["passing", "critical"],
        ),
        (
            {"failures_before_warning": 2, "failures_before_critical": 4},
            [PASSING, CRITICAL, CRITICAL, CRITICAL, CRITICAL],
            ["passing", "warning", "critical"],
        ),
        # A failure never improves a status.
        ({"failures_before_warning": 1, "failures_before_critical": 4}, [CRITICAL] * 5, []),
        (
            {
                "failures_before_warning": 1,
                "failures_before_critical": 2,
                "success_before_passing": 2,
            },
            [PASSING, PASSING, CRITICAL, CRITICAL, PASSING, CRITICAL],
            ["passing", "warning", "critical"],
        ),
        ({"failures_before_critical": 1}, [PASSING, CRITICAL], ["passing", "critical"]),
    ],
)
def test_thresholds_count_consecutive_results(
    thresholds: dict[str, int], probes: list[HealthStatus], published: list[str]
) -> None:
    bench = Bench(outcome=results(*probes))
    bench.put(check(interval_s=1.0, **thresholds))
    while len(bench.starts) < len(probes):
        bench.run(0.1)
    # New output is published too; the first state is that of the definition.
    assert [status for status, _ in groupby(bench.statuses)][1:] == published


@pytest.mark.parametrize(
    ("restored", "probes", "statuses"),
    [
        (PASSING, [CRITICAL], [CRITICAL]),
        (WARNING, [CRITICAL, CRITICAL], [CRITICAL, CRITICAL]),
        (PASSING, [PASSING, CRITICAL, CRITICAL, CRITICAL], [PASSING, PASSING, WARNING, CRITICAL]),
        (CRITICAL, [PASSING, PASSING], [CRITICAL, PASSING]),
    ],
)
@pytest.mark.parametrize("new_interval_s", [None, 10.0, 20.0])
def test_only_the_first_probe_after_a_crash_ignores_failure_thresholds(
    restored, probes, statuses, new_interval_s
) -> None:
    bench = Bench(outcome=results(*probes))
    definition = check(
        failures_before_warning=2, failures_before_critical=3, success_before_passing=2
    )
    bench.put(definition, state=ProbeResult(restored, "saved"))
    bench.table.run_soon("c", is_unconfirmed=True)
    if new_interval_s:
        bench.put(replace(definition, interval_s=new_interval_s))
    bench.run(0.001)
    assert len(bench.starts) == 1
    found = [bench.table["c"].status]
    while len(found) < len(probes):
        bench.run(0.001 + bench.table.next_deadline_at - bench.now)
        found[len(bench.starts) - 1 :] = [bench.table["c"].status]
    assert found == statuses


# -- time to live -------------------------------------------------------------------------------


def test_ttl_check_turns_critical_without_updates() -> None:
    bench = Bench()
    bench.put(ttl_check(10.0))
    bench.report(PASSING, "fine")
    bench.run(9.9)
    assert bench.table["c"].status == "passing"
    bench.run(0.2)
    state = bench.table["c"]
    # Consul's output.
    output = "TTL expired (last output before timeout follows): fine"
    assert (state.status, state.output) == ("critical", output)


def test_each_report_renews_a_ttl_check() -> None:
    bench = Bench()
    bench.put(ttl_check(10.0))
    for _ in range(20):
        bench.report(PASSING, "")
        bench.run(9.0)
    assert bench.table["c"].status == "passing"
    assert bench.statuses == ["critical", "passing"]


def test_ttl_restarts_after_a_host_pause() -> None:
    bench = Bench()
    bench.put(ttl_check(10.0))
    bench.report(PASSING)
    # A virtual machine that was paused, with the agent and the service on it.
    bench.now += 600.0
    bench.run(9.9)
    assert bench.statuses == ["critical", "passing"]
    bench.run(0.2)
    assert bench.statuses == ["critical", "passing", "critical"]


def test_registering_a_ttl_check_again_keeps_its_state_and_renews_it() -> None:
    bench = Bench()
    bench.put(ttl_check(10.0))
    bench.report(PASSING, "fine")
    bench.run(9.0)
    bench.put(ttl_check(10.0))
    bench.run(9.0)
    assert (bench.table["c"].status, bench.table["c"].output) == ("passing", "fine")


def test_only_ttl_checks_accept_updates() -> None:
    bench = Bench()
    bench.put(check("tcp"))
    for check_id in ("tcp", "nothing"):
        with pytest.raises(KeyError):
            bench.report(PASSING, "", check_id)


# -- what is published --------------------------------------------------------------------------


def test_output_change_is_published_once_per_update_interval() -> None:
    bench = Bench(CheckConfig(update_interval_s=300.0))
    count = 0

    def outcome(check_id: str, now: float) -> ProbeResult:
        nonlocal count
        count += 1
        return ProbeResult(PASSING, f"answer {count}")

    bench.outcome = outcome
    bench.put(check(interval_s=1.0))
    bench.run(2.0)
    before = len(bench.published)
    bench.run(3000.0)
    assert 3000 / 450 - 1 <= len(bench.published) - before <= 3000 / 150 + 1
    assert bench.table["c"].output == f"answer {count}"


def test_status_change_is_published_immediately() -> None:
    bench = Bench(CheckConfig(update_interval_s=300.0), results(PASSING, PASSING, CRITICAL))
    bench.put(check(interval_s=1.0))
    bench.run(10.0)
    assert bench.statuses == ["critical", "passing", "critical"]


def test_first_failure_of_a_new_check_is_published_immediately() -> None:
    failures = iter(range(100))
    bench = Bench(
        CheckConfig(update_interval_s=300.0),
        lambda *_: ProbeResult(CRITICAL, f"refused {next(failures)}"),
    )
    bench.put(check(interval_s=1.0))
    bench.run(10.0)
    assert bench.statuses == ["critical", "critical"]


def test_new_failure_reason_is_published_at_once_but_three_times_a_minute_at_most() -> None:
    bench = Bench(CheckConfig(update_interval_s=300.0))
    bench.put(ttl_check(3600.0))
    bench.report(CRITICAL, "db refused after 1 ms")
    bench.published.clear()
    bench.report(CRITICAL, "db refused after 27 ms")
    assert bench.published == []
    for output in ("payments reset", "queue full", "disk full", "out of memory", "no route"):
        bench.report(CRITICAL, output)
        bench.run(1.0)
    bench.run(600.0)
    assert [at for at, _, _ in bench.published] == [1000.0, 1001.0, 1002.0, 1060.0]


def test_output_of_a_new_probe_target_is_published_at_once() -> None:
    bench = Bench(CheckConfig(update_interval_s=300.0))
    bench.put(check(interval_s=3600.0))
    bench.run(100.0)
    bench.outcome = lambda *_: ProbeResult(PASSING, "ok on port 2")
    bench.put(check(source=TcpProbe("127.0.0.1:2"), interval_s=3600.0))
    bench.published.clear()
    bench.run(1.0)
    assert (bench.statuses, bench.table["c"].output) == (["passing"], "ok on port 2")


def test_output_can_be_discarded() -> None:
    bench = Bench(CheckConfig(discards_output=True))
    bench.put(check())
    bench.run(2.0)
    assert (bench.table["c"].status, bench.table["c"].output) == ("passing", "")


def test_long_ttl_output_is_truncated_with_a_notice() -> None:
    bench = Bench(CheckConfig(output_bytes_max=10, update_interval_s=0.0))
    bench.put(ttl_check())
    bench.report(PASSING, "0123456789ab")
    assert bench.table["c"].output == "0123456789 ... (captured 10 of 12 bytes)"  # Consul's


@given(st.text(), st.integers(1, 20))
def test_truncated_output_is_a_prefix_within_the_byte_limit(text: str, bytes_max: int) -> None:
    cut = shorten(text, bytes_max)
    prefix = cut.rpartition(" ... (captured ")[0] if cut != text else cut
    assert len(prefix.encode()) <= max(bytes_max, 0)
    assert text.startswith(prefix)


# -- replacing and removing ---------------------------------------------------------------------


def test_registering_the_same_probe_again_does_not_starve_it() -> None:
    bench = Bench()
    bench.put(check(interval_s=10.0))
    for _ in range(60):
        bench.run(1.0)
        bench.put(check(interval_s=10.0, notes="again"))
    assert 6 <= len(bench.starts) <= 8


def test_result_of_a_replaced_probe_is_ignored() -> None:
    bench = Bench(outcome=lambda check_id, now: None)
    bench.put(check())
    bench.run(1.0)
    (run,) = bench.hanging
    bench.put(check(source=TcpProbe("127.0.0.1:2")))
    assert not bench.hanging
    bench.add(bench.table.handle_result("c", run, ProbeResult(PASSING, "old"), now=bench.now))
    assert bench.table["c"].status == "critical"
    bench.run(2.0)
    assert len(bench.starts) == 2


def test_removed_check_stops_running() -> None:
    bench = Bench(outcome=lambda check_id, now: None)
    bench.put(check())
    bench.run(1.0)
    bench.add(bench.table.remove("c"))
    bench.add(bench.table.remove("c"))
    bench.run(100.0)
    assert (len(bench.starts), bench.hanging, len(bench.table)) == (1, {}, 0)
    assert bench.table.next_deadline_at == inf
    assert bench.table.counters["probes_running"] == 0


# -- services that stay critical ----------------------------------------------------------------


def test_service_expires_after_being_critical_for_the_configured_time() -> None:
    bench = Bench()
    bench.put(ttl_check(30.0, service_id="web", deregister_after_s=60.0))
    begin = bench.now
    bench.run(50.0)
    bench.report(PASSING)
    bench.run(30.0 + 59.0)
    assert bench.expired == []
    bench.run(2.0)
    assert bench.expired == [(pytest.approx(begin + 50 + 30 + 60), "web")]


def test_host_pause_does_not_count_toward_service_expiry() -> None:
    bench = Bench()
    bench.put(ttl_check(30.0, service_id="web", deregister_after_s=60.0))
    bench.run(50.0)
    bench.now += 600.0
    bench.run(59.0)
    assert bench.expired == []
    bench.run(2.0)
    assert [service_id for _, service_id in bench.expired] == ["web"]


def test_service_expiry_repeats_until_it_is_deregistered() -> None:
    bench = Bench()
    bench.put(ttl_check(3000.0, service_id="web", deregister_after_s=60.0))
    bench.run(130.0)
    assert [service_id for _, service_id in bench.expired] == ["web", "web"]


def test_critical_node_check_expires_no_service() -> None:
    bench = Bench()
    bench.put(ttl_check(30.0, deregister_after_s=60.0))
    bench.run(1000.0)
    assert bench.expired == []


@pytest.mark.parametrize("make", [check, ttl_check])
def test_registering_again_restarts_the_time_until_deregistration(make) -> None:
    bench = Bench(outcome=results(CRITICAL))
    for _ in range(2):
        bench.put(make(service_id="web", deregister_after_s=60.0))
        bench.run(59.9)
    assert bench.expired == []
    bench.run(0.2)
    assert [service_id for _, service_id in bench.expired] == ["web"]


def test_removed_checks_retain_no_memory_and_other_checks_keep_their_deadlines() -> None:
    table = new_check_table(CheckConfig(), rng=Random(1))
    table.put(ttl_check(60.0), now=0.0)

    def add_and_remove(number: int) -> None:
        table.put(replace(ttl_check(3600.0), id=f"job-{number}"), now=0.0)
        table.remove(f"job-{number}")

    assert retained_bytes(add_and_remove, warm_up=100, count=2000) < 20
    assert table.next_deadline_at == 60.0
