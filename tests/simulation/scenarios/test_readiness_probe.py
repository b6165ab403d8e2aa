"""`/v1/status/ready`, which the Kubernetes manifest uses as its readiness probe."""

import pytest


@pytest.mark.slow
def test_agent_is_ready_once_it_has_synced_and_stays_ready_without_servers(cluster):
    s1, c1 = cluster.start("s1 c1")
    cluster.isolate(c1)
    c1.restart()
    cluster.advance(120)
    assert c1.http("GET", "status/ready").status == 503
    cluster.heal()
    cluster.wait_until(lambda: c1.http("GET", "status/ready").status == 200)
    s1.kill()
    cluster.advance(120)
    assert c1.get("status/ready") is True
