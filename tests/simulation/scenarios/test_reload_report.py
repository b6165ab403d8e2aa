"""A reload reports what the agent did, which can differ from how the files have changed."""

import pytest

pytestmark = pytest.mark.slow


def test_definition_that_was_also_registered_over_http_is_reported_as_kept(cluster):
    services = [{"name": "web"}, {"name": "db"}]
    checks = [{"name": name, "ttl": "1h"} for name in ("disk", "load")]
    (s1,) = cluster.start("s1", services=services, checks=checks)
    s1.put("agent/service/register", {"Name": "web"})
    s1.put("agent/check/register", {"Name": "disk", "TTL": "1h"})
    s1.settings |= {"services": [], "checks": []}
    s1._write_settings()
    kept = "kept, because it was also registered over HTTP. To remove it,"
    assert s1.put("agent/reload?report=1")["Applied"] == [
        "service db: removed",
        f"service web: {kept} run `svcmesh services deregister -id=web`",
        "check load: removed",
        f"check disk: {kept} send PUT /v1/agent/check/deregister/disk",
    ]


def test_definition_that_was_deregistered_or_replaced_is_reported_as_restored(cluster):
    services = [{"name": "web"}, {"name": "db"}, {"name": "api", "check": {"ttl": "1h"}}]
    (s1,) = cluster.start("s1", services=services, checks=[{"name": "disk", "ttl": "1h"}])
    s1.put("agent/service/deregister/web")
    s1.put("agent/service/register", {"Name": "db", "Port": 5432})
    s1.put("agent/check/deregister/service:api")
    s1.put("agent/check/deregister/disk")
    assert s1.put("agent/reload?report=1")["Applied"] == [
        f"{name}: restored from its configuration file"
        for name in ("service db", "service web", "check disk", "check service:api")
    ]
    assert s1.put("agent/reload?report=1")["Applied"] == []


def test_definition_whose_file_has_changed_is_not_also_reported_as_restored(cluster):
    checks = [{"name": "disk", "ttl": "1h"}]
    (s1,) = cluster.start("s1", services=[{"name": "web"}], checks=checks)
    s1.put("agent/service/deregister/web")
    s1.put("agent/check/deregister/disk")
    s1.settings |= {"services": [{"name": "web", "port": 80}, {"name": "db"}], "checks": []}
    s1._write_settings()
    assert s1.put("agent/reload?report=1")["Applied"] == [
        "service db: added",
        "service web: changed",
        "check disk: removed",
    ]
