"""docs/integrate/eureka.md: "If an agent fails"."""

import pytest

from tests.simulation.eureka import EurekaRequest
from tests.simulation.scenarios.eureka import EUREKA, statuses

pytestmark = pytest.mark.slow

LEASE_S = 300


def test_instance_on_another_host_outlives_its_agent_by_one_lease(cluster):
    s1, c1 = cluster.start("s1 c1", **EUREKA)
    for address in c1.ip, "192.0.2.1":
        instance = {"instanceId": address, "hostName": address, "ipAddr": address, "app": "SHOP"}
        instance |= {"port": {"$": 80}, "leaseInfo": {"durationInSecs": LEASE_S}}
        instance |= {"dataCenterInfo": {"name": "MyOwn"}}
        assert EurekaRequest(c1, "POST", "SHOP", {"instance": instance}).wait().status == 204
    cluster.advance(1)
    canceled = EurekaRequest(s1, "DELETE", "SHOP/192.0.2.1").wait()
    assert (canceled.status, "the agent on c1" in canceled.text) == (404, True)

    c1.kill()
    cluster.advance(LEASE_S - 60)
    assert statuses(s1) == {c1.ip: "DOWN", "192.0.2.1": "UP"}
    assert s1.dns("shop.service").values == []
    (late,) = cluster.start("c2", **EUREKA)
    cluster.advance(80)
    assert statuses(s1, "delta") == {"192.0.2.1": "DOWN"}
    assert statuses(late)["192.0.2.1"] == "DOWN"
