"""Real Prometheus, with the files in `examples/monitoring`, watches a cluster from `init`."""

import json
import os
import re
import subprocess
import time
from contextlib import suppress
from itertools import product
from pathlib import Path

import pytest
from dnslib import DNSRecord

from tests.interop.init_cluster import SVCMESH, Host, cluster
from tests.interop.manual import snippet, snippets
from tests.interop.processes import Child, fetch, killed_on_exit, require_program, wait_until
from tests.interop.rollout import PAGE

MONITORING = Path(__file__).parents[2] / "examples/monitoring"

__all__ = ["cluster"]

pytestmark = [pytest.mark.interop, pytest.mark.slow]

DOWN = ["crashed", "dead", "expired", "failing", "misrouted", "routed"]
WITHDRAWN = ["blue.shop", "web", "wiki"]
"""The idle side of a blue-green switch, a service scaled to zero, and one in maintenance."""
HAPROXY = """
defaults
    timeout connect 1s
    timeout client 1s
    timeout server 1s
frontend front
    bind 127.0.0.1:8080
    default_backend web
"""
READ = " ".join(f'{kind}_prefix "" {{ policy = "read" }}' for kind in ("agent", "node", "service"))


def join(cluster, name, address, role):
    host = Host(cluster, name, address)
    host.init(cluster.tokens[role], "-join=127.0.0.1", *["-server"] * (role == "server"))
    if role == "server":
        enable_scraping(host)
    host.start()
    host.wait_for_write()
    return host


def enable_scraping(server):
    settings = (MONITORING / "monitoring.hcl").read_text()
    (server.etc / "monitoring.hcl").write_text(re.sub(r"0(\.0){3}", server.address, settings))


def start_prometheus(folder, servers):
    first = servers[0]
    first.http("acl/policy", {"Name": "prometheus", "Rules": READ})
    token = first.http("acl/token", {"Policies": [{"Name": "prometheus"}]})
    (folder / "svcmesh.token").write_text(token["SecretID"])
    (folder / "svcmesh-ca.pem").symlink_to(first.etc / "tls/ca.pem")
    (folder / "rules").mkdir()
    (folder / "rules/alerts.yml").symlink_to(MONITORING / "alerts.yml")
    text = (MONITORING / "prometheus.yml").read_text().replace("/etc/prometheus", str(folder))
    targets = [f"{server.address}:8501" for server in servers]
    text = re.sub("targets: .*", f"targets: {targets}", text).replace("15s", "3s")
    (folder / "prometheus.yml").write_text(text)
    command = [require_program("prometheus"), "--web.listen-address=127.0.0.1:9090"]
    return Child([*command, "--config.file=prometheus.yml"], folder / "prometheus.log", cwd=folder)


def start_haproxy(folder, host):
    """Run HAProxy as in the manual. It resolves `web` twice a second."""
    (folder / "haproxy.cfg").write_text(HAPROXY + snippet("HAProxy", host.address))
    command = [require_program("haproxy"), "-db", "-f", "haproxy.cfg"]
    return Child(command, folder / "haproxy.log", cwd=folder)


def register(host, name, instance="1", tags=(), **check):
    check |= {"TTL": "1h", "Status": "passing"}
    service = {"Name": name, "ID": name + instance, "Tags": tags, "Port": 8000, "Check": check}
    host.http("agent/service/register", service)


def crash_under_the_unit(host, service_id):
    """Run the `ExecStop` of the manual's unit as systemd does after a crash."""
    unit = snippets("Other languages", host.address, PAGE)[1].replace("web-8000", service_id)
    (arguments,) = re.findall(r"^ExecStop=.* svcmesh (.*)", unit, re.MULTILINE)
    variables = {
        "CONSUL_HTTP_ADDR": f"{host.address}:8500",
        "CONSUL_HTTP_TOKEN": host.cluster.management,
        "SERVICE_RESULT": "core-dump",
    }
    subprocess.run([*SVCMESH, *arguments.split()], env=os.environ | variables, check=True)


def alerts(severity):
    """Return the name, or else the rule, of each firing alert of a severity."""
    found = [one["labels"] for one in prometheus("alerts")["alerts"] if one["state"] == "firing"]
    return sorted(one.get("name", one["alertname"]) for one in found if one["severity"] == severity)


def prometheus(path):
    return json.loads(fetch(f"http://127.0.0.1:9090/api/v1/{path}"))["data"]


@pytest.mark.long
@pytest.mark.parametrize("server_count", [1, 3])
def test_only_failures_are_critical_and_last_until_the_repair(cluster, tmp_path, server_count):
    first = cluster.first_server()
    enable_scraping(first)
    first.agent.terminate()
    first.start()
    first.wait_for_write()
    others = range(2, server_count + 1)
    servers = [first, *(join(cluster, f"s{n}", f"127.0.0.{n}", "server") for n in others)]
    app, dying = (join(cluster, f"c{n}", f"127.0.1.{n}", "client") for n in (1, 2))
    for name in "failing", "misrouted", "retired", "rolling", "crashed", "web", "wiki":
        register(app, name)
    for name, color in product(("shop", "routed"), ("blue", "green")):
        register(app, name, color, [color])
    app.http("routing/routed", {"Targets": [{"Name": "blue.routed", "Weight": 1}]})
    register(app, "expired", DeregisterCriticalServiceAfter="1m")
    register(dying, "dead")
    generation = 1

    def firing():
        """Act as the clients, replace an instance of `rolling`, and list the critical alerts."""
        nonlocal generation
        for name in *DOWN, "blue.shop", "green.shop", "wiki", "rolling", "typo", "example.com":
            with suppress(TimeoutError):
                DNSRecord.question(f"{name}.service.consul").send(app.address, 8600, timeout=2)
        generation += 1
        register(app, "rolling", str(generation))
        app.http(f"agent/service/deregister/rolling{generation - 1}", {})
        time.sleep(1)
        # The only server's restart leaves the cluster without a server, and then without a leader.
        expected = ("SvcmeshNoServerScraped", "SvcmeshNoLeader")
        return [name for name in alerts("critical") if name not in expected]

    def are_targets_up():
        return {one["health"] for one in prometheus("targets")["activeTargets"]} == {"up"}

    def assert_firing_for(seconds):
        for _ in range(seconds):
            assert firing() == DOWN

    with (
        killed_on_exit(start_prometheus(tmp_path, servers)),
        killed_on_exit(start_haproxy(tmp_path, app)),
    ):
        wait_until(are_targets_up, what=lambda: str(prometheus("targets")))
        assert firing() == []
        began_at = time.monotonic()
        app.http("agent/service/maintenance/wiki1?enable=true", {})
        for service_id in "expired1", "failing1", "routedblue", "wiki1":
            app.http(f"agent/check/fail/service:{service_id}", {})
        app.http("routing/misrouted", {"Targets": [{"Name": "canary.misrouted", "Weight": 1}]})
        for service_id in "retired1", "web1", "shopblue":
            app.http(f"agent/service/deregister/{service_id}", {})
        crash_under_the_unit(app, "crashed1")
        dying.agent.kill()
        wait_until(firing, what="an alert fires", within_s=120)
        assert time.monotonic() - began_at >= 60
        wait_until(lambda: firing() == DOWN, what=lambda: str(firing()), within_s=60)
        assert "deregistered automatically" in first.cli("why", "expired")
        assert "after a crash" in first.cli("why", "crashed")
        wait_until(
            lambda: firing() and alerts("warning") == WITHDRAWN, what=lambda: str(alerts("warning"))
        )

        first.agent.terminate()
        assert_firing_for(8)
        first.start()
        assert_firing_for(40)
        outages = prometheus("query?query=consul_service_outage==1")["result"]
        assert len(outages) == len(DOWN) * server_count

        for name in "expired", "failing", "dead", "crashed":
            register(app, name, "2")
        app.http("agent/check/pass/service:routedblue", {})
        app.cli("routing", "delete", "misrouted")
        wait_until(lambda: firing() == [], what=lambda: str(firing()))
