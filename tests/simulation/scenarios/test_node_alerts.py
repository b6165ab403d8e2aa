"""The rules in examples/monitoring/alerts.yml, applied to the agents' metrics about problems."""

import json
import shutil
import subprocess

import pytest

from tests.simulation.week.monitoring import RULES

PROMTOOL = shutil.which("promtool")
MINUTES = 20
"""Longer than the wait of every rule for a problem."""
FAILING_CHECK = {"Name": "disk", "TTL": "1h", "Status": "critical"}
NODE_PROBLEMS = '{alertname="SvcmeshProblems",severity="warning",subject="node"}'
SERVICE_PROBLEMS = '{alertname="SvcmeshProblems",severity="warning",subject="service"}'
MEMBER_FAILED = '{alertname="SvcmeshMemberFailed",severity="warning"}'
AGENT_DOWN = '{alertname="SvcmeshAgentDown",severity="warning"}'
AGENT_PROBLEMS = '{alertname="SvcmeshProblems",severity="warning",subject="agent"}'
ROUTING_PROBLEMS = '{alertname="SvcmeshProblems",severity="warning",subject="routing"}'
SERVICE_OUTAGE = '{alertname="SvcmeshOutage",severity="critical",subject="service"}'
STORE_OUTAGE = '{alertname="SvcmeshOutage",severity="critical",subject="store"}'

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not PROMTOOL, reason="promtool is not installed"),
]


def scrape(agent):
    """Return the series that the rules for problems use, with the labels that Prometheus adds."""
    target = f'job="svcmesh-dc1",instance="{agent}"'
    if not agent.is_running:
        return {f"up{{{target}}}": "0"}
    lines = agent.http("GET", "agent/metrics?format=prometheus").text.splitlines()
    used = [one for one in lines if one.startswith(("consul_problems", "consul_serf_members"))]
    samples = (one.replace("{", f"{{{target},", 1).rsplit(" ", 1) for one in used)
    return {f"up{{{target}}}": "1"} | dict(samples)


def assert_alerts(cluster, server, expected, *, clients=(), every_minute=lambda: None):
    """Scrape the agents for `MINUTES`, and check that exactly the `expected` alerts ever fire."""
    scrapes = []
    for _ in cluster.during(60 * MINUTES, every_s=60):
        scrapes.append(dict(one for agent in (server, *clients) for one in scrape(agent).items()))
        every_minute()
    series = [
        {"series": name, "values": " ".join(one.get(name, "stale") for one in scrapes)}
        for name in dict.fromkeys(name for one in scrapes for name in one)
    ]
    ever_firing = 'count_over_time(ALERTS{alertstate="firing"}[1h])'
    fired = {
        "expr": f"group by (alertname, severity, subject) ({ever_firing})",
        "eval_time": f"{MINUTES}m",
        "exp_samples": [{"labels": labels, "value": 1} for labels in expected],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [fired]}
    file = cluster.directory / "alerts-test.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    done = subprocess.run([PROMTOOL, "test", "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def start(cluster):
    """Return a server, and one of two hosts that have an instance of the same service."""
    s1, c1, c2 = cluster.start("s1 c1 c2")
    for client in c1, c2:
        client.put("agent/service/register", {"Name": "web", "Port": 80})
    return s1, c1


def test_failing_node_check_warns_and_does_not_page(cluster):
    s1, c1 = start(cluster)
    c1.put("agent/check/register", FAILING_CHECK)
    assert_alerts(cluster, s1, [NODE_PROBLEMS])


def test_dead_host_does_not_raise_the_alert_for_node_checks(cluster):
    s1, c1 = start(cluster)
    c1.power_off()
    assert_alerts(cluster, s1, [MEMBER_FAILED])


def test_failing_node_check_warns_beside_a_dead_host(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    c1.power_off()
    c2.put("agent/check/register", FAILING_CHECK)
    assert_alerts(cluster, s1, [MEMBER_FAILED, NODE_PROBLEMS])


def test_flapping_host_warns_although_each_failure_is_short(cluster):
    s1, c1 = start(cluster)

    def toggle():
        if c1.is_running:
            c1.kill()
        else:
            c1.start()

    assert_alerts(cluster, s1, [NODE_PROBLEMS], every_minute=toggle)


@pytest.mark.parametrize("is_in_use", [False, True])
@pytest.mark.parametrize(("failures", "expected"), [(2, []), (MINUTES, [SERVICE_PROBLEMS])])
def test_flapping_service_warns_unless_it_settles(cluster, is_in_use, failures, expected):
    (s1,) = cluster.start("s1")
    s1.register("db", 5432)
    verbs = iter(["fail", "pass"] * failures)

    def toggle():
        s1.put(f"agent/check/{next(verbs, 'pass')}/service:db")
        if is_in_use:
            s1.dns("db.service")

    assert_alerts(cluster, s1, expected, every_minute=toggle)


def test_flapping_that_ends_just_before_the_alert_is_not_prolonged(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.put("agent/maintenance?enable=true")
    s1.register("db", 5432)
    failures = iter(range(5))

    def fail_briefly():
        if next(failures, None) is not None:
            for verb in "fail", "pass", "fail", "pass":
                s1.put(f"agent/check/{verb}/service:db")
                cluster.advance(1)

    assert_alerts(cluster, s1, [], every_minute=fail_briefly)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_host_in_maintenance_warns_only_that_it_has_failed(cluster, is_stopped):
    s1, c1 = start(cluster)
    c1.put("agent/maintenance?enable=true")
    c1.put("agent/check/register", FAILING_CHECK)
    cluster.advance(1)
    if is_stopped:
        c1.power_off()
    assert_alerts(cluster, s1, [MEMBER_FAILED] if is_stopped else [])


def start_with_failover(cluster):
    """Return a server and a client, on which `web` and `db` have failed. dc2 has only `web`."""
    s1, c1, _, t1 = cluster.start("s1 c1 c2 t1")
    t1.register("web", 82)
    s1.put("routing/*", {"NearestN": 1})
    for name in "web", "db":
        c1.register(name, 80)
        cluster.advance(2)
        c1.put(f"agent/check/fail/service:{name}")
    return s1, c1


def test_only_the_server_reports_failed_services_and_a_client_asks_no_other_datacenter(cluster):
    s1, c1 = start_with_failover(cluster)
    assert_alerts(cluster, s1, [ROUTING_PROBLEMS, SERVICE_OUTAGE], clients=[c1])
    metrics = c1.http("GET", "agent/metrics?format=prometheus").text
    assert "consul_problems{" not in metrics
    assert "fetched" in s1.http("GET", "agent/metrics?format=prometheus").text
    assert "fetched" not in metrics
    details = c1.get("agent/doctor")["Details"]
    assert "routing" in [one["Subject"] for one in details]


def test_failed_service_pages_through_a_client_while_all_servers_are_down(cluster):
    s1, c1 = start_with_failover(cluster)
    s1.kill()
    expected = [SERVICE_OUTAGE, STORE_OUTAGE, AGENT_DOWN, AGENT_PROBLEMS, MEMBER_FAILED]
    assert_alerts(cluster, s1, expected, clients=[c1])
