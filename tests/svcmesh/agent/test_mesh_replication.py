"""Service mesh replication to a secondary datacenter, with its own intermediate CA."""

import pytest

from svcmesh.acl.token_sync import NOTHING
from svcmesh.agent.mesh_replication import COPY, MeshReplicator, PrimaryMesh
from svcmesh.mesh.records import Intention
from svcmesh.mesh.serving import MeshEndpoint
from svcmesh.net.rpc import RpcError
from tests.svcmesh.agent.test_acl_replication import make_resolver
from tests.svcmesh.api.fake_store import FakeMeshStore, FakeStoreParts


class Remote:
    """Calls the primary datacenter's handlers directly."""

    def __init__(self, primary: PrimaryMesh) -> None:
        self._primary = primary

    async def call(self, _: str, method: str, body: list[object], **__: object) -> object:
        return await self._primary.methods[method](body, 1.0)


async def test_intentions_roots_and_deletions_are_replicated() -> None:
    first, second = FakeMeshStore(FakeStoreParts()), FakeMeshStore(FakeStoreParts())
    endpoint = MeshEndpoint(first, datacenter="dc1", domains=[], is_enabled=True)
    await first.change([Intention("1", "web", "db", "deny")])
    await second.change([Intention("9", "old", "db", "deny")])
    replicator = MeshReplicator(
        second, Remote(PrimaryMesh(first, endpoint, None)), None, primary="dc1", datacenter="dc2"
    )
    version = await replicator._replicate(NOTHING)
    primary_ca, secondary_ca = first.table.authority, second.table.authority
    assert [one.source for one in second.table.intentions()] == ["web"]
    assert secondary_ca.roots == primary_ca.roots
    assert secondary_ca.intermediate
    assert secondary_ca.key not in ("", primary_ca.key)
    await first.change(gone=[("intention", "1")])
    await replicator._replicate(version)
    assert second.table.intentions() == []
    assert second.table.authority.key == secondary_ca.key


async def test_unknown_token_from_another_datacenter_is_denied_and_counted() -> None:
    store = FakeMeshStore(FakeStoreParts())
    offer, guard = (
        MeshEndpoint(store, datacenter="dc1", domains=[], is_enabled=True),
        make_resolver(),
    )
    with pytest.raises(RpcError, match="ACL not found"):
        await PrimaryMesh(store, offer, guard).methods[COPY](["unknown", *NOTHING], 1.0)
    assert guard.denial_log.counted["refused.unknown-token"] == 1
