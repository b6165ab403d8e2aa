"""Service mesh replication to a secondary datacenter, with its own intermediate CA."""

import pytest

from svcmesh.acl.token_sync import NOTHING
from svcmesh.agent.mesh_replication import COPY, MeshReplicator, PrimaryMesh
from svcmesh.mesh.records import Intention
from svcmesh.mesh.serving import MeshEndpoint
from svcmesh.net.rpc import RpcError
from tests.svcmesh.agent.test_acl_replication import judge
from tests.svcmesh.api.fake_store import FakeMeshStore, FakeStoreParts


class Remote:
    """Calls the primary datacenter's handlers directly."""

    def __init__(self, primary: PrimaryMesh) -> None:
        self._primary = primary

    async def call(self, _: str, method: str, body: list[object], **__: object) -> object:
        return await self._primary.methods[method](body, 1.0)


async def test_intentions_and_roots_are_copied_and_what_is_gone_there_goes_here() -> None:
    first, second = FakeMeshStore(FakeStoreParts()), FakeMeshStore(FakeStoreParts())
    offer = MeshEndpoint(first, datacenter="dc1", domains=[], is_enabled=True)
    await first.change([Intention("1", "web", "db", "deny")])
    await second.change([Intention("9", "old", "db", "deny")])
    copier = MeshReplicator(
        second, Remote(PrimaryMesh(first, offer, None)), None, primary="dc1", datacenter="dc2"
    )
    edition = await copier._copy(NOTHING)
    theirs, ours = first.table.authority, second.table.authority
    assert [one.source for one in second.table.intentions()] == ["web"]
    assert ours.roots == theirs.roots
    assert ours.intermediate
    assert ours.key not in ("", theirs.key)
    await first.change(gone=[("intention", "1")])
    await copier._copy(edition)
    assert second.table.intentions() == []
    assert second.table.authority.key == ours.key


async def test_an_unknown_token_of_another_data_center_leaves_a_trace() -> None:
    store = FakeMeshStore(FakeStoreParts())
    offer, guard = MeshEndpoint(store, datacenter="dc1", domains=[], is_enabled=True), judge()
    with pytest.raises(RpcError, match="ACL not found"):
        await PrimaryMesh(store, offer, guard).methods[COPY](["unknown", *NOTHING], 1.0)
    assert guard.refusals.counted["refused.unknown-token"] == 1
