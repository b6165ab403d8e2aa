"""The example alerts fire correctly, and they and the dashboard use only existing metrics."""

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.interop.processes import Svcmesh, fetch, require_program, running, wait_until

pytestmark = pytest.mark.interop

MONITORING = Path(__file__).parents[2] / "examples/monitoring"
ADDRESS = "127.0.45.2"
SERVERS = 3
STORE_OUTAGE = 'consul_problems{job="svcmesh-dc1",severity="outage",subject="store"}'

SERIES = {
    'up{job="svcmesh-dc1",instance="a"}': ("0x90", "1x90"),
    'consul_serf_members{job="svcmesh-dc1",status="failed"}': ("1x90", "0x90"),
    'consul_autopilot_healthy{job="svcmesh-dc1"}': ("0x90", "1x90"),
    'consul_autopilot_failure_tolerance{job="svcmesh-dc1"}': ("0x90", "1x90"),
    'consul_raft_state_leader{job="svcmesh-dc1"}': ("0+1x90", "1x90"),
    'consul_raft_leader_dispatchLog_sum{instance="a"}': ("0+60000x90", "0+300x90"),
    'consul_raft_leader_dispatchLog_count{instance="a"}': ("0+300x90", "0+300x90"),
    'consul_catalog_lag_s{instance="a"}': ("30x90", "0x90"),
    'consul_catalog_at_write_budget{instance="a"}': ("1x90", "0x77 1x3"),
    'consul_runtime_loop_longest_stall{instance="a"}': ("900x90", "5x90"),
    'consul_http_refused_total{instance="a",reason="x"}': ("0+60x90", "7x90"),
    'consul_agent_tls_cert_expiry{instance="a"}': ("0x90", "8640000x90"),
    'consul_agent_tls_cert_due{instance="a"}': ("1x90", "0x90"),
    'consul_agent_tls_cert_expiry{instance="short-lived"}': ("3600x90", "3600x90"),
    'consul_agent_tls_cert_due{instance="short-lived"}': ("0x90", "0x90"),
    'consul_agent_disk_free_bytes{instance="a"}': ("1000x90", "1000000000x90"),
    'consul_agent_disk_total_bytes{instance="a"}': ("2000000000x90", "2000000000x90"),
    STORE_OUTAGE: ("1x90", "0x90"),
    'consul_problems{job="svcmesh-dc1",severity="warning",subject="agent"}': ("1x90", "0x90"),
    'consul_problems{job="svcmesh-dc1",severity="degraded",subject="backups"}': ("1x90", "0x90"),
    'up{job="svcmesh-dc2-services"}': ("1x90", "1x90"),
    'up{job="svcmesh-dc3-services"}': ("0x90", "stale"),
    'consul_service_outage{job="svcmesh-dc2-services",instance="a"}': ("1x90", "0x90"),
    'consul_service_outage{job="svcmesh-dc2-services",instance="b"}': ("1x90", "0x90"),
    'consul_problems{job="svcmesh-dc2",severity="outage",subject="service"}': ("1x90", "0x90"),
    'consul_service_withdrawn{job="svcmesh-dc2-services",name="blue.web"}': ("1x90", "0x90"),
    'consul_problems{job="svcmesh-dc2",severity="withdrawn",subject="service"}': ("1x90", "1x90"),
    'consul_raft_peers{job="svcmesh-dc1"}': ("3x90", "3x90"),
}
"""Each series' values in an unhealthy and a healthy datacenter, in promtool's notation."""


def series(*, is_unhealthy: bool) -> list[dict[str, str]]:
    is_leader = [0, 0, 0] if is_unhealthy else [1, 0, 0]
    leaders = {
        f'consul_server_isLeader{{job="svcmesh-dc1",instance="{number}"}}': f"{value}x90"
        for number, value in enumerate(is_leader)
    }
    others = {name: values[not is_unhealthy] for name, values in SERIES.items()}
    return [{"series": name, "values": values} for name, values in (leaders | others).items()]


def scenario(given: list[dict[str, str]], firing: Iterable[str]) -> dict[str, object]:
    """Return a promtool test that expects exactly the alerts `firing` after 80 minutes."""
    samples = [
        {"labels": f'{{alertname="{name}"}}', "value": count}
        for name, count in Counter(firing).items()
    ]
    expected = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing",severity=~"critical|warning"})',
        "eval_time": "80m",
        "exp_samples": samples,
    }
    return {"interval": "1m", "input_series": given, "promql_expr_test": [expected]}


def assert_passes(tests, folder):
    """Run promtool's unit tests of the example rules."""
    promtool, file = require_program("promtool"), folder / "test.json"
    file.write_text(json.dumps({"rule_files": [str(MONITORING / "alerts.yml")], "tests": tests}))
    done = subprocess.run([promtool, "test", "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_alerts_fire_for_an_unhealthy_cluster_and_not_for_a_healthy_one(tmp_path: Path) -> None:
    names = set(re.findall(r"- alert: (\w+)", (MONITORING / "alerts.yml").read_text()))
    unwatched = {"SvcmeshUnwatched"}
    all_gone = [
        {"series": 'up{job="svcmesh-dc1"}', "values": "1x9 0x80"},
        {"series": 'consul_server_isLeader{job="svcmesh-dc1"}', "values": "1x9 stale"},
    ]
    retired = {"series": 'consul_server_isLeader{job="svcmesh-dc2"}', "values": "1x9 stale"}
    gap = [
        {"series": 'up{job="svcmesh-dc1"}', "values": "1x90"},
        {"series": 'consul_service_outage{service="web"}', "values": "1x79 stale"},
    ]
    repaired = {"series": 'consul_service_available{service="web"}', "values": "0x79 1"}
    idle = {"series": 'consul_service_available{service="web",name="blue.web"}', "values": "0x80"}
    in_maintenance = {"series": 'consul_service_withdrawn{service="web"}', "values": "0x79 1"}
    one_named = [
        {"series": name, "values": "1x90"}
        for server in ('instance="a"', 'instance="b"')
        for name in (
            f'up{{job="svcmesh-dc1",{server}}}',
            f'consul_service_outage{{job="svcmesh-dc1-services",service="web",{server}}}',
            f'consul_problems{{job="svcmesh-dc1",severity="outage",subject="service",{server}}}',
        )
    ]
    readable = {"series": 'consul_service_outage{job="svcmesh-dc1-services"}', "values": "0x90"}
    hidden = {
        "series": 'consul_problems{job="svcmesh-dc1",severity="outage",subject="routing",'
        'instance="a"}',
        "values": "1x90",
    }
    leader_unscraped = [
        {"series": 'up{job="svcmesh-dc1",instance="a"}', "values": "0x90"},
        {"series": 'up{job="svcmesh-dc1",instance="b"}', "values": "1x90"},
        {"series": 'consul_server_isLeader{job="svcmesh-dc1",instance="b"}', "values": "0x90"},
    ]
    no_quorum = {"series": STORE_OUTAGE, "values": "1x90"}
    backups = {"series": 'consul_service_outage{service="svcmesh-snapshot"}', "values": "1x90"}
    tests = [
        scenario([gap[0], backups], []),
        scenario(one_named, ["SvcmeshServiceOutage"]),
        scenario([*one_named, hidden], ["SvcmeshServiceOutage", *["SvcmeshOutage"] * 2]),
        scenario([one_named[0], readable, hidden], ["SvcmeshOutage"]),
        scenario(gap, ["SvcmeshServiceOutage"]),
        scenario([*gap, repaired], []),
        scenario([*gap, repaired, idle], []),
        scenario([*gap, in_maintenance], []),
        scenario(series(is_unhealthy=True), names - unwatched - {"SvcmeshNoServerScraped"}),
        scenario(series(is_unhealthy=False), []),
        scenario([], unwatched),
        scenario([gap[0], retired], []),
        scenario(all_gone, ["SvcmeshAgentDown", "SvcmeshNoServerScraped"]),
        scenario(leader_unscraped[1:], ["SvcmeshNoLeader"]),
        scenario(leader_unscraped, ["SvcmeshAgentDown"]),
        scenario(
            [*leader_unscraped, no_quorum], ["SvcmeshAgentDown", "SvcmeshNoLeader", "SvcmeshOutage"]
        ),
    ]
    assert_passes(tests, tmp_path)


@pytest.mark.parametrize(
    ("counts", "summary"),
    [
        ([1], "svcmesh-dc1 has 1 outages of type store, as seen by s0"),
        ([1, 2, 3, 4, 5, 6], "svcmesh-dc1 has 6 outages of type store, as seen by s5 s4 s3 s2 s1"),
    ],
)
def test_outage_is_one_alert_that_names_up_to_five_of_its_agents(tmp_path, counts, summary):
    def problems(instance, count, job="svcmesh-dc1", severity="outage", subject="store"):
        labels = f'job="{job}",instance="{instance}",severity="{severity}",subject="{subject}"'
        return {"series": f"consul_problems{{{labels}}}", "values": count}

    given = [problems(f"s{number}", f"{count}x5") for number, count in enumerate(counts)]
    # The other outages begin too late to fire, but the summary's query can see them.
    given += [
        problems("other-job", "_x5 9", job="svcmesh-dc2"),
        problems("other-subject", "_x5 9", subject="dns"),
        problems("other-severity", "9x5", severity="degraded"),
    ]
    action = (
        "Run `svcmesh doctor` on one of those hosts to list the outages with their causes and "
        "fixes. If the other servers do not see them, that host may be cut off."
    )
    alert = {
        "exp_labels": {"job": "svcmesh-dc1", "severity": "critical", "subject": "store"},
        "exp_annotations": {"summary": summary, "action": action},
    }
    expected = {"eval_time": "5m", "alertname": "SvcmeshOutage", "exp_alerts": [alert]}
    assert_passes(
        [{"interval": "1m", "input_series": given, "alert_rule_test": [expected]}], tmp_path
    )


def test_top_row_of_the_dashboard_shows_the_present() -> None:
    # For a range query, Grafana shows the last value of a series that ended long ago.
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    targets = [one for panel in panels if panel["type"] == "stat" for one in panel["targets"]]
    assert {one.get("instant") for one in targets} == {True}


def test_alerts_and_dashboard_use_metrics_that_a_server_has(tmp_path: Path) -> None:
    texts = [(MONITORING / name).read_text() for name in ("alerts.yml", "dashboard.json")]
    used = set(re.findall(r"\bconsul_\w+", " ".join(texts)))
    # These gauges exist only with TLS, and only while there is a problem.
    used -= {"consul_agent_tls_cert_expiry", "consul_agent_tls_cert_due", "consul_problems"}
    agent = Svcmesh("n1", ADDRESS, tmp_path, "-server", "-bootstrap-expect=1")

    def missing() -> set[str]:
        text = fetch(f"http://{ADDRESS}:8500/v1/agent/metrics?format=prometheus").decode()
        text += fetch(f"http://{ADDRESS}:8500/v1/agent/metrics/services").decode()
        return used - set(re.findall(r"^consul_\w+", text, re.MULTILINE))

    with running(agent):
        wait_until(lambda: agent.http("/v1/kv/a", method="PUT", body=1), what="a leader")
        wait_until(lambda: not missing(), what=lambda: f"metrics: {missing()}")
