"""A two-node catalog for diagnostics tests."""

import asyncio

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import (
    Body,
    CheckRecord,
    Kind,
    NodeId,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import ExternalNode, NodeBound, OwnNode, ViewChange
from svcmesh.catalog.replica.changes import RecordChanged as Changed
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.instances import ExplainedInstance, Explainer
from tests.support.builders import new_change_log

N1, N2 = OwnNode(NodeId("id-1")), OwnNode(NodeId("id-2"))


class World:
    """A catalog view and a change log that receive the same changes, as in an agent."""

    def __init__(self, *, only_passing: bool = False) -> None:
        self.view = CatalogView(local_node_id=N1.node_id, datacenter="dc1", index_start=0)
        self.log = new_change_log(started_utc=100.0)
        self.own: dict[str, CheckRecord] = {}
        self.only_passing = only_passing
        self.explainer = Explainer(
            self.view,
            self.log,
            own_name="n1",
            own_check=self.own.get,
            only_passing=lambda: self.only_passing,
        )
        self.now_utc = 200.0
        self.is_synced = True
        for owner, name in ((N1, "n1"), (N2, "n2")):
            self.apply(NodeBound(owner.node_id, name, is_alive=True))
            self.put(owner, NodeRecord(name, f"10.0.0.{name[1]}", "dc1"))

    def apply(self, change: ViewChange) -> None:
        self.view.apply(change)
        self.log.note(change, is_synced=self.is_synced, now_utc=self.now_utc)
        self.now_utc += 1

    def put(self, owner: OwnNode | ExternalNode, body: Body, old: Body | None = None) -> None:
        match body:
            case NodeRecord():
                kind, record_id = Kind.NODE, ""
            case ServiceRecord():
                kind, record_id = Kind.SERVICE, body.id
            case CheckRecord():
                kind, record_id = Kind.CHECK, body.id
        self.apply(Changed(owner, kind, record_id, old, body))

    def explain(self, name: str) -> ExplainedInstance:
        (found,) = self.explain_all(name)
        return found

    def explain_all(self, name: str) -> list[ExplainedInstance]:
        return asyncio.run(self.explainer.instances(name, ResultFilter(EVERYTHING)))


def check(status: str, check_id: str = "service:web-1", **more: str) -> CheckRecord:
    return CheckRecord(check_id, check_id, status, **{"service_id": "web-1", **more})
