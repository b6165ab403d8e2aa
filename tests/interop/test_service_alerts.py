"""Real Prometheus, with the files in `examples/monitoring`, watches a cluster from `init`."""

import json
import re
import time
from contextlib import suppress

import pytest
from dnslib import DNSRecord

from tests.interop.processes import Child, fetch, killed_on_exit, require_program, wait_until
from tests.interop.test_init import Host, cluster
from tests.interop.test_monitoring import MONITORING

__all__ = ["cluster"]

pytestmark = [pytest.mark.interop, pytest.mark.slow]

DOWN = ["expired", "failing", "left", "misrouted"]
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


def register(host, name, instance="1", **check):
    check |= {"TTL": "1h", "Status": "passing"}
    host.http("agent/service/register", {"Name": name, "ID": name + instance, "Check": check})


def prometheus(path):
    return json.loads(fetch(f"http://127.0.0.1:9090/api/v1/{path}"))["data"]


@pytest.mark.parametrize("server_count", [1, 3])
def test_alert_names_the_service_and_lasts_until_the_repair(cluster, tmp_path, server_count):
    first = cluster.first_server()
    enable_scraping(first)
    first.agent.terminate()
    first.start()
    first.wait_for_write()
    others = range(2, server_count + 1)
    servers = [first, *(join(cluster, f"s{n}", f"127.0.0.{n}", "server") for n in others)]
    app, leaving = (join(cluster, f"c{n}", f"127.0.1.{n}", "client") for n in (1, 2))
    for name in "failing", "misrouted", "retired", "rolling":
        register(app, name)
    register(app, "expired", DeregisterCriticalServiceAfter="1m")
    register(leaving, "left")
    generation = 1

    def firing():
        """Act as the clients, replace an instance of `rolling`, and list the firing outages."""
        nonlocal generation
        for name in *DOWN, "rolling", "typo", "example.com":
            with suppress(TimeoutError):
                DNSRecord.question(f"{name}.service.consul").send(app.address, 8600, timeout=2)
        generation += 1
        register(app, "rolling", str(generation))
        app.http(f"agent/service/deregister/rolling{generation - 1}", {})
        time.sleep(1)
        alerts = [
            one["labels"] for one in prometheus("alerts")["alerts"] if one["state"] == "firing"
        ]
        return sorted(one.get("service", "") for one in alerts if "Outage" in one["alertname"])

    def are_targets_up():
        return {one["health"] for one in prometheus("targets")["activeTargets"]} == {"up"}

    def assert_firing_for(seconds):
        for _ in range(seconds):
            assert firing() == DOWN

    with killed_on_exit(start_prometheus(tmp_path, servers)):
        wait_until(are_targets_up, what=lambda: str(prometheus("targets")))
        assert firing() == []
        began_at = time.monotonic()
        for name in "expired", "failing":
            app.http(f"agent/check/fail/service:{name}1", {})
        app.http("routing/misrouted", {"Targets": [{"Name": "canary.misrouted", "Weight": 1}]})
        app.http("agent/service/deregister/retired1", {})
        leaving.http("agent/check/fail/service:left1", {})
        leaving.cli("leave")
        wait_until(firing, what="an alert fires", within_s=120)
        assert time.monotonic() - began_at >= 60
        wait_until(lambda: firing() == DOWN, what=lambda: str(firing()), within_s=60)
        assert "deregistered automatically" in first.cli("why", "expired")

        first.agent.terminate()
        assert_firing_for(8)
        first.start()
        assert_firing_for(40)
        outages = prometheus("query?query=consul_service_outage==1")["result"]
        assert len(outages) == len(DOWN) * server_count

        for name in "expired", "failing", "left":
            register(app, name, "2")
        app.cli("routing", "delete", "misrouted")
        wait_until(lambda: firing() == [], what=lambda: str(firing()))
