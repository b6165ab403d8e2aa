"""Eureka instances register beside agents of a release that forwards no writes."""

import json
import urllib.request

import pytest

from tests.interop.processes import Svcmesh, fetch, running, wait_until
from tests.interop.releases import RELEASE_1_11_3, earlier_release

pytestmark = pytest.mark.interop


def send(agent, method, path, body=None):
    url = f"http://{agent.address}:8761/eureka/apps/{path}"
    data, headers = body and json.dumps(body).encode(), {"Content-Type": "application/json"}
    fetch(urllib.request.Request(url, data, headers, method=method))


def test_write_is_forwarded_only_between_agents_that_both_can(tmp_path):
    flags = "-eureka-port=8761", "-retry-join=127.0.97.1"
    first = Svcmesh("first", "127.0.97.1", tmp_path, "-server", "-bootstrap", *flags)
    second = Svcmesh("second", "127.0.97.2", tmp_path, *flags)
    tree = earlier_release(RELEASE_1_11_3, tmp_path)
    old = Svcmesh("old", "127.0.97.3", tmp_path, *flags, tree=tree)

    def assert_owner(app, nodes):
        for agent in first, old:
            wait_until(
                lambda agent=agent: (
                    [one["Node"] for one in agent.http(f"/v1/catalog/service/{app}")] == nodes
                ),
                what=f"{app} on {nodes}",
            )

    with running(first, second, old):
        for agent in first, second, old:
            agent.wait_until_synced()
        wait_until(lambda: len(first.http("/v1/catalog/nodes")) == 3, what="all nodes")
        for asked, host, owner in (first, second, second), (first, old, first), (old, second, old):
            app = f"{asked.name}-{host.name}"
            instance = {"instanceId": "one", "hostName": host.address, "ipAddr": host.address}
            instance |= {"app": app, "port": {"$": 80}, "dataCenterInfo": {"name": "MyOwn"}}
            send(asked, "POST", app, {"instance": instance})
            assert_owner(app, [owner.name])
            send(asked, "PUT", f"{app}/one")
            send(asked, "DELETE", f"{app}/one")
            assert_owner(app, [])
