"""docs/integrate/eureka.md: "If an agent fails"."""

import json
from contextlib import suppress

import pytest

from tests.simulation.clients import Request
from tests.simulation.kernel.sockets import TcpSocket

pytestmark = pytest.mark.slow

EUREKA = {"ports": {"eureka": 8761}}
LEASE_S = 300


class EurekaRequest(Request):
    def __init__(self, host, method, path, body=None):
        content = json.dumps(body) if body else ""
        head = (
            f"{method} /eureka/apps/{path} HTTP/1.0\r\nHost: localhost\r\nAccept: application/json"
        )
        self._socket = TcpSocket(host=host)
        with suppress(BlockingIOError):
            self._socket.connect(("127.0.0.1", 8761))
        self._socket.send(f"{head}\r\nContent-Length: {len(content)}\r\n\r\n{content}".encode())


def statuses(node, path=""):
    applications = EurekaRequest(node, "GET", path).wait().json["applications"]["application"]
    instances = (one for app in applications for one in app["instance"])
    return {one["ipAddr"]: one["status"] for one in instances}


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
