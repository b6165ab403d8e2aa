"""A sidecar is in maintenance while the instance that it serves is."""

import pytest

from tests.simulation.scenarios.history import downtime
from tests.simulation.scenarios.outages import keep_asking, reasons, withdrawn

SIDECAR = {"SidecarService": {"Checks": [{"Name": "alias", "AliasService": "web"}]}}


def start(cluster):
    (s1,) = cluster.start("s1")
    s1.register("web", 80, Connect=SIDECAR)
    cluster.advance(6)
    return s1


def set_maintenance(cluster, node, enable):
    node.put(f"agent/service/maintenance/web?enable={enable}")
    cluster.advance(3)


def test_maintenance_of_a_service_with_a_sidecar_is_reported_as_no_failure(cluster):
    s1 = start(cluster)
    for _ in range(4):
        set_maintenance(cluster, s1, "true")
        assert [host["State"] for host in s1.get("agent/map")["Hosts"]] == ["alive"]
        series = 'consul_service_instances{service="web-sidecar-proxy",status="maintenance"} 1'
        assert series in s1.http("GET", "agent/metrics/services").text
        set_maintenance(cluster, s1, "false")
    assert s1.get("agent/doctor")["Details"] == downtime(s1) == []


def test_sidecar_that_is_deregistered_during_maintenance_is_withdrawn(cluster):
    s1 = start(cluster)
    set_maintenance(cluster, s1, "true")
    s1.put("agent/service/deregister/web")
    keep_asking(cluster, s1, 6, "web-sidecar-proxy.service")
    assert withdrawn(s1) == ["web-sidecar-proxy"]


@pytest.mark.parametrize("times", [1, pytest.param(8, marks=pytest.mark.slow)])
def test_sidecar_that_recovers_just_after_the_maintenance_has_no_downtime(cluster, times):
    (s1,) = cluster.start("s1")
    check = {"CheckID": "proxy", "TTL": "1h", "Status": "passing"}
    s1.register("web", 80, Connect={"SidecarService": {"Checks": [check]}})

    def maintain(recovery_s):
        set_maintenance(cluster, s1, "true")
        s1.put("agent/check/fail/proxy")
        cluster.advance(3)
        s1.put("agent/service/maintenance/web?enable=false")
        # An alias check follows within milliseconds, but takes no simulated time.
        cluster.advance(recovery_s)
        s1.put("agent/check/pass/proxy")

    for _ in range(times):
        maintain(0.01)
    assert downtime(s1) == []
    maintain(2)
    assert downtime(s1) == [("web-sidecar-proxy", 2, False)]


def test_fail_open_omits_the_sidecar_of_an_instance_in_maintenance(cluster):
    (s1,) = cluster.start("s1")
    for service_id, port in ("web", 21001), ("other", 21002):
        # Without an alias check, no check of the sidecar changes with the maintenance.
        sidecar = {"Port": port, "Check": {"TTL": "1h"}}
        s1.register("web", 80, ID=service_id, Connect={"SidecarService": sidecar})
    s1.put("routing/web-sidecar-proxy", {"FailOpen": True})
    for enable, ports in ("false", [21001, 21002]), ("true", [21002]), ("false", [21001, 21002]):
        set_maintenance(cluster, s1, enable)
        assert s1.dns("web-sidecar-proxy.service") == ("NOERROR", ports)


def test_sidecar_that_a_reload_replaces_during_maintenance_has_not_failed(cluster):
    (s1,) = cluster.start("s1")
    (c1,) = cluster.start("c1", services=[{"name": "shop", "id": "web", "connect": SIDECAR}])
    cluster.isolate(c1)
    c1.put("agent/service/maintenance/web?enable=true")
    c1.settings["services"] = [{"name": "shop", "id": "new", "connect": {"sidecar_service": {}}}]
    c1.reload()
    cluster.advance(0.2)
    cluster.heal()
    cluster.advance(5)
    assert reasons(s1, "web-sidecar-proxy") == ["on request, not by a health check"]
