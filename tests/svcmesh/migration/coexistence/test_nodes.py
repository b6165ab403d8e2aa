"""Alias checks that target nodes in the Consul catalog."""

import asyncio
import json
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.catalog.records import CheckRecord
from svcmesh.migration.coexistence.nodes import CoexistenceNodes
from svcmesh.migration.coexistence.reads import ConsulReads
from svcmesh.services.active import ActiveServices
from svcmesh.services.checks.alias import NotKnownYetError, OtherNodes
from svcmesh.services.definitions.checks import Alias, CheckDefinition
from tests.support.builders import new_active_store_tracker, new_consul_servers
from tests.svcmesh.migration.coexistence.consul import FakeRequest, FakeResponse, consul


class Unused(OtherNodes):
    own_name = "web-1"


def running(token: str) -> ActiveServices:
    """Return local services with an alias check of node `Db`, whose service has `token`."""
    follower = CheckDefinition(id="c", name="c", source=Alias("", "Db"), service_id="api")
    table, services = {"c": SimpleNamespace(definition=follower)}, {"api": SimpleNamespace()}
    services["api"].token = token
    found: Any = SimpleNamespace(table=table, services=services)
    return cast("ActiveServices", found)


def node(status: str) -> bytes:
    checks = [{"CheckID": "disk", "Status": status}, {"CheckID": "w", "Status": "passing"}]
    checks[1]["ServiceID"] = "web"
    services = [{"ID": "web", "Service": "web"}, {"ID": "plain", "Service": "plain"}]
    return json.dumps({"Node": "db", "Services": services, "Checks": checks}).encode()


def states(checks: list[CheckRecord] | None) -> dict[str, str]:
    return {one.id: one.status for one in checks or ()}


async def test_watched_node_is_kept_up_to_date() -> None:
    changed = asyncio.Event()

    async def answer(request: FakeRequest) -> FakeResponse:
        assert request.headers["x-consul-token"] == "follower"
        assert request.target.startswith("/v1/internal/ui/node/db?")
        if "index=7" in request.target:
            await changed.wait()
            return FakeResponse(node("critical"), headers={"X-Consul-Index": "8"})
        if "index=8" in request.target:
            await asyncio.Event().wait()
        return FakeResponse(node("passing"), headers={"X-Consul-Index": "7"})

    async with consul(answer) as server:
        servers = new_consul_servers([server.address], Random())
        active_store = new_active_store_tracker()
        reads = ConsulReads("dc1", {"dc1": servers}, active_store, lambda: "", Random())
        nodes = CoexistenceNodes(Unused(), "dc1", reads, active_store, running("follower"))
        heard = asyncio.Event()
        nodes.watch("DB", heard.set)
        with pytest.raises(NotKnownYetError):
            nodes.checks("DB", "")
        await heard.wait()
        assert states(nodes.checks("DB", "")) == {"disk": "passing"}
        assert states(nodes.checks("DB", "web")) == {"disk": "passing", "w": "passing"}
        assert states(nodes.checks("DB", "plain")) == {"disk": "passing"}
        with pytest.raises(KeyError):
            nodes.checks("DB", "gone")
        heard.clear()
        nodes.watch("DB", heard.set)
        changed.set()
        await heard.wait()
        assert states(nodes.checks("DB", "")) == {"disk": "critical"}
        nodes.close()
        reads.close()
        servers.close()


async def test_unknown_node_has_no_checks() -> None:
    async def answer(_: FakeRequest) -> FakeResponse:
        return FakeResponse(status=404)

    async with consul(answer) as server:
        servers = new_consul_servers([server.address], Random())
        active_store = new_active_store_tracker()
        reads = ConsulReads("dc1", {"dc1": servers}, active_store, lambda: "", Random())
        nodes = CoexistenceNodes(Unused(), "dc1", reads, active_store, running(""))
        heard = asyncio.Event()
        nodes.watch("db", heard.set)
        await heard.wait()
        assert nodes.checks("db", "") is None
        nodes.close()
        reads.close()
        servers.close()
