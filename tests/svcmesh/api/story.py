"""A catalog whose problems develop over time."""

import time
from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from svcmesh.catalog.records import Body, CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import KvSet
from tests.svcmesh.api.fakes import FakeAgent

OVERVIEW = "/v1/agent/overview"
LONG_AGO_S = 7200


class Story:
    """Changes an agent's catalog and keys at given times before now."""

    def __init__(self, agent: FakeAgent) -> None:
        self._agent, self._now_utc = agent, time.time()
        self._records: dict[tuple[str, Kind, str], Body] = {}
        for node in ("a", "b"):
            self.put(LONG_AGO_S, node, NodeRecord(node, "10.0.0.1", "dc1"))
            self.deploy(LONG_AGO_S, node)

    def put(self, ago_s: float, node: str, body: Body, *, is_removed: bool = False) -> None:
        key = body_key(body)
        old = self._records.pop((node, key.kind, key.id), None)
        if not is_removed:
            self._records[node, key.kind, key.id] = body
        new = None if is_removed else body
        change = RecordChanged(ExternalNode(node), key.kind, key.id, old, new)
        self._agent.view.apply(change)
        self._agent.changes.note(change, is_synced=True, now_utc=self._now_utc - ago_s)

    def deploy(self, ago_s: float, node: str, name: str = "web", **fields: Any) -> None:
        service = ServiceRecord(name, name, port=80, meta={"version": "1"})
        self.put(ago_s, node, replace(service, **fields))

    def fail(self, node: str, output: str = "refused", name: str = "web", **fields: Any) -> None:
        check = CheckRecord(name, name, "critical", output, service_id=name, service_name=name)
        self.put(0, node, replace(check, **fields))

    def write(self, ago_s: float, key: str, value: str) -> None:
        state, wall_ms = self._agent.store.state, int((self._now_utc - ago_s) * 1000)
        body = [key, value.encode(), 0]
        command = encode_command(KvSet(*body), wall_ms=wall_ms, accessor="ci")
        state.apply(state.index + 1, command)


def summary(problems: Iterable[dict[str, Any]]) -> list[tuple[str, str, str, str]]:
    changes = (change for problem in problems for change in problem["Before"])
    return [(one["Name"], one["What"], one["From"], one["To"]) for one in changes]
