"""Fills the catalog of a fake agent."""

from svcmesh.catalog.records import CheckRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from tests.svcmesh.api.fakes import FakeAgent


def with_externals(*names: str) -> FakeAgent:
    agent = FakeAgent()
    for name in names:
        record = NodeRecord(name=name, address="10.1.0.1", datacenter="dc1", meta={"rack": name})
        agent.change(ExternalNode(name), record)
        agent.change(ExternalNode(name), ServiceRecord(id="db", name="db", tags=(name,)))
    return agent


def with_web() -> FakeAgent:
    agent = FakeAgent()
    owner = ExternalNode("fx")
    agent.change(owner, NodeRecord(name="fx", address="10.1.1.1", datacenter="dc1"))
    agent.change(owner, ServiceRecord(id="s1", name="web", tags=("x", "y")))
    agent.change(owner, ServiceRecord(id="s2", name="web", tags=("y", "z")))
    agent.change(owner, CheckRecord(id="c1", name="c1", status="critical", service_id="s1"))
    agent.change(owner, CheckRecord(id="c2", name="c2", status="passing"))
    return agent


def add_node(agent: FakeAgent, name: str, address: str, *tags: str, **fields: int) -> None:
    """Register a node with one instance of `web`, whose ID is the node's name."""
    agent.change(ExternalNode(name), NodeRecord(name, address, "dc1"))
    agent.change(ExternalNode(name), ServiceRecord(name, "web", tags, 80, **fields))
