"""How often passing checks publish output that keeps changing, in simulated time."""

from random import Random

import pytest

from svcmesh.agent.settings import local_settings
from svcmesh.config.loading import load_config
from svcmesh.services.checks.table import CheckConfig, CheckTable
from svcmesh.services.probes.kind import ProbeResult
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING, WARNING, Bench, check

SCALED = CheckConfig(scales_update_interval=True)


def agent(config: CheckConfig, total: list[int], count: int, interval_s: float) -> Bench:
    """Return an agent that has `count` of the datacenter's `total[0]` checks."""
    bench = Bench(outcome=lambda _, now: ProbeResult(PASSING, f"up for {now} s"))
    bench.table = CheckTable(config, rng=Random(7), datacenter_checks=lambda: total[0])
    bench.put(*(check(str(number), interval_s=interval_s) for number in range(count)))
    return bench


def rate(bench: Bench, seconds: float) -> float:
    """Return the publications per second, after an equally long warm-up."""
    bench.run(seconds)
    bench.published.clear()
    bench.run(seconds)
    return len(bench.published) / seconds


@pytest.mark.parametrize(
    ("config", "total", "seconds", "per_s"),
    [(SCALED, 100_000, 20_000, 10), (SCALED, 1000, 2000, 3.3), (CheckConfig(), 100_000, 2000, 333)],
)
def test_datacenter_rate_estimated_from_one_agent(
    config: CheckConfig, total: int, seconds: float, per_s: float
) -> None:
    bench = agent(config, [total], 50, seconds / 100)
    assert rate(bench, seconds) * total / 50 == pytest.approx(per_s, rel=0.12)


@pytest.mark.long
@pytest.mark.slow
def test_100_000_checks_publish_ten_outputs_per_second() -> None:
    # Long intervals keep the number of simulated runs manageable.
    per_s = rate(agent(SCALED, [100_000], 100_000, 1500.0), 12_000)
    print(f"{per_s:.1f} outputs per second")  # noqa: T201 -- shown with -s
    assert 8 < per_s <= 10


def test_status_changes_and_failing_checks_are_not_delayed() -> None:
    bench = agent(SCALED, [100_000], 1, 10.0)
    bench.run(1000)
    for status in (WARNING, CRITICAL):
        bench.outcome = lambda _, now, status=status: ProbeResult(status, f"down for {now} s")
        bench.published.clear()
        bench.run(10)
        assert bench.statuses == [status]
        bench.run(460)
        assert len(bench.statuses) > 1


def test_pending_output_is_published_once_the_datacenter_shrinks() -> None:
    total = [100_000]
    bench = agent(SCALED, total, 1, 10.0)
    assert rate(bench, 1000) == 0
    total[0] = 10
    bench.run(300)
    assert bench.published


@pytest.mark.parametrize(("hcl", "scales"), [("", True), ('check_update_interval = "5m"', False)])
def test_explicit_interval_is_not_scaled(hcl: str, scales: bool) -> None:
    config = load_config({"data-dir": "/x", "bind": "127.0.0.1", "hcl": (hcl,)}, [])
    checks = local_settings(config).checks
    assert (checks.update_interval_s, checks.scales_update_interval) == (300, scales)
