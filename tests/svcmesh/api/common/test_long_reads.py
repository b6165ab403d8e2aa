"""An instance is deregistered or replaced at each point of a read that pauses after every row."""

import asyncio

import pytest

from svcmesh.catalog.records import CheckRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.lib.loop.time_slicing import TimeSlicer
from svcmesh.routing import router
from tests.svcmesh.api.direct import DirectApi
from tests.svcmesh.catalog.view.nodes import delete
from tests.svcmesh.routing.fakes import set_policy

NODE = ExternalNode("ext")


def register(agent, name, status):
    agent.change(NODE, CheckRecord(name, name, status, service_id=name))
    agent.change(NODE, ServiceRecord(name, "web", (), 80))


def deregister(agent, name):
    check, service = CheckRecord(name, name, "passing"), ServiceRecord(name, "web")
    agent.view.apply(delete(check, NODE), delete(service, NODE))


@pytest.mark.parametrize("is_drained", [False, True])
@pytest.mark.parametrize(
    "path", ["health/service/web?passing", "health/service/web?routed", "query/q/execute"]
)
async def test_read_returns_the_old_or_the_new_healthy_instance(monkeypatch, path, is_drained):
    monkeypatch.setattr(TimeSlicer, "should_pause", True)
    monkeypatch.setattr(router, "DIRECT_ROWS_MAX", 0)
    for pauses in range(14):
        api = DirectApi()
        agent = api.agent
        await agent.queries.create({"Name": "q", "Service": {"Service": "web"}})
        set_policy(agent.view, "web", "web=1")
        agent.change(NODE, NodeRecord("ext", "10.0.0.1", "dc1"))
        for name, status in ("a", "critical"), ("b", "critical"), ("old", "passing"):
            register(agent, name, status)
        read = api.get(f"/v1/{path}")
        for _ in range(pauses):
            await asyncio.sleep(0)
        register(agent, "new", "passing")
        if is_drained:
            register(agent, "old", "critical")
        deregister(agent, "old")
        deregister(agent, "b")
        found = (await read).json
        entries = found["Nodes"] if isinstance(found, dict) else found
        assert [one["Service"]["ID"] for one in entries] in (["old"], ["new"]), pauses
