"""A Eureka registry in virtual time."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.catalog.records import Body, CheckRecord, Kind, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.view import CatalogView
from svcmesh.integrations.eureka.instances import Instance, Port
from svcmesh.integrations.eureka.registry import InstanceRegistry, Registered
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.services.local import LocalState
from svcmesh.services.persistence import REGISTRATIONS, load_persisted
from tests.svcmesh.services.world import Published, local_state

OWN = NodeId("id")
OTHER = NodeId("bbbbbbbb-0000-0000-0000-000000000000")
WEB = Instance(
    id="i1",
    host="h",
    address="10.0.0.1",
    port=Port(80, True),
    texts={"homePageUrl": f"http://h/{'x' * 600}"},
    dirty_ms=5,
)
Story = Callable[[InstanceRegistry, LocalState, CatalogView], Coroutine[Any, Any, None]]


class Shown(Published):
    """A fake publisher that also applies the agent's services to its catalog view."""

    def put_own(self, body: Body) -> None:
        super().put_own(body)
        kind = Kind.CHECK if isinstance(body, CheckRecord) else Kind.SERVICE
        assert isinstance(body, (CheckRecord, ServiceRecord))
        self.view.apply(RecordChanged(OwnNode(OWN), kind, body.id, None, body))

    def delete_own(self, kind: Kind, record_id: str, *, crash: str = "") -> None:
        super().delete_own(kind, record_id)
        self.view.apply(RecordChanged(OwnNode(OWN), kind, record_id, None, None))


def play(directory: Path, story: Story) -> None:
    async def scene() -> None:
        data_dir, published = DataDir(directory, journaled=REGISTRATIONS), Shown()
        for node, name in ((OWN, "own"), (OTHER, "other")):
            published.view.apply(
                NodeBound(node, name, is_alive=True),
                RecordChanged(OwnNode(node), Kind.NODE, "", None, NodeRecord(name, "10.0.0.2", "")),
            )
        local = local_state(data_dir, published)
        registry = InstanceRegistry(published.view, local)
        local.load(load_persisted(data_dir), ())
        await story(registry, local, published.view)
        await registry.close()
        await local.close()
        data_dir.close()

    asyncio.run(scene())


async def read(registry: InstanceRegistry) -> Registered:
    return await run_sliced(registry.read(EVERYTHING))


async def status(registry: InstanceRegistry) -> Any:
    (instance,) = (await read(registry)).instances.values()
    return instance["status"]
