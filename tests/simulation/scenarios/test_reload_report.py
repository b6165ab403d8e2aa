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
