"""Service mesh replication to a secondary datacenter, with its own intermediate CA."""

import asyncio
import time
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from svcmesh.acl.token_sync import NOTHING
from svcmesh.agent.mesh.mesh import mesh_facts
from svcmesh.agent.mesh.mesh_replication import (
    MeshReplicator,
    PollPrimaryMesh,
    PrimaryMesh,
    SignIntermediate,
)
from svcmesh.diagnostics.detectors.mesh import MeshFacts
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.certificates import (
    certify_authority,
    is_from_active_root,
    make_authority,
    make_key,
    public_key,
)
from svcmesh.mesh.leaf_certs import ServiceLeaf
from svcmesh.mesh.records import SETTINGS, Intention, Leaf
from svcmesh.mesh.replica import WAIT_S
from svcmesh.net.rpc import ErrorCode, RpcError
from svcmesh.store.results import NoLeaderError
from tests.support import virtual
from tests.support.builders import new_mesh_endpoint
from tests.svcmesh.acl.resolvers import resolver_for
from tests.svcmesh.agent.acl.datacenter import make_resolver
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.api.fake_store import FakeMeshStore, FakeStoreParts
from tests.svcmesh.migration.snapshot.archives import imported, sample
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire


class Remote:
    """Calls the primary datacenter's handlers directly."""

    def __init__(self, primary: PrimaryMesh) -> None:
        self._primary = primary

    @on_the_wire
    async def call(self, _: str, method: str, body: list[object], **__: object) -> object:
        return await handler_of(self._primary.methods, method)(body, 1.0)


def primary_of(store: FakeMeshStore) -> PrimaryMesh:
    endpoint = new_mesh_endpoint(store, datacenter="dc1", domains=[], is_enabled=True)
    return PrimaryMesh(store, endpoint, None)


def replicator_of(store: FakeMeshStore, primary: PrimaryMesh) -> MeshReplicator:
    return MeshReplicator(
        store, Remote(primary), None, primary="dc1", datacenter="dc2", status=None
    )


async def test_intentions_roots_and_deletions_are_replicated() -> None:
    first, second = FakeMeshStore(FakeStoreParts()), FakeMeshStore(FakeStoreParts())
    await first.change([Intention("1", "web", "db", "deny")])
    await second.change([Intention("9", "old", "db", "deny")])
    replicator = replicator_of(second, primary_of(first))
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


async def test_intermediate_from_a_server_that_missed_the_rotation_is_rejected() -> None:
    first, second, lagging = (FakeMeshStore(FakeStoreParts()) for _ in range(3))
    old = make_authority(dict(SETTINGS), now_utc=time.time())
    await lagging.change([old])
    await first.change([make_authority(dict(SETTINGS), now_utc=time.time())])
    methods = {
        **primary_of(first).methods,
        SignIntermediate.METHOD: primary_of(lagging).methods[SignIntermediate.METHOD],
    }
    replicator = replicator_of(second, SimpleNamespace(methods=methods))
    with pytest.raises(SvcmeshError, match="not signed by the primary's active root"):
        await replicator._replicate(NOTHING)
    assert second.table.authority is None


async def test_stored_intermediate_from_a_previous_root_is_replaced() -> None:
    first, second = FakeMeshStore(FakeStoreParts()), FakeMeshStore(FakeStoreParts())
    old, new = (make_authority(dict(SETTINGS), now_utc=time.time()) for _ in range(2))
    key = make_key()
    outdated = certify_authority(old, public_key(key), datacenter="dc2", now_utc=time.time())
    await first.change([new])
    await second.change([replace(new, key=key, intermediate=outdated)])
    await replicator_of(second, primary_of(first))._replicate(NOTHING)
    assert is_from_active_root(second.table.authority.intermediate, new)
    assert not is_from_active_root(outdated, new)


async def test_intermediate_that_expires_before_the_root_is_replaced() -> None:
    first, second = FakeMeshStore(FakeStoreParts()), FakeMeshStore(FakeStoreParts())
    of_consul = imported(sample("secondary"))
    await second.change([of_consul])
    replicator = replicator_of(second, primary_of(first))
    with pytest.raises(SvcmeshError, match="new intermediate CA"):  # `first` has another root
        await replicator._intermediate_ca(of_consul, replace(of_consul, key="", intermediate=""))


@pytest.mark.parametrize(
    ("life_min", "age_min", "is_overdue"),
    [(60, 30, False), (60, 45, True), (72 * 60, 24 * 60 + 50, False), (72 * 60, 25 * 60 + 9, True)],
)
def test_failing_renewal_is_reported_before_the_leaf_expires(life_min, age_min, is_overdue) -> None:
    began = int(time.time()) - 60 * age_min
    leaf = ServiceLeaf("web", "", "", Leaf("", "", "", began, began + 60 * life_min), 1, "", began)
    known = SimpleNamespace(table=SimpleNamespace(authority=None))
    mesh = SimpleNamespace(known=known, leaves=SimpleNamespace(all=[leaf]))
    assert (
        bool(mesh_facts(mesh, has_access_control=True, is_catching_up=False).overdue) is is_overdue
    )


def test_doctor_facts_show_a_key_that_does_not_match_its_certificate() -> None:
    def facts(authority: object, is_catching_up: bool = False) -> MeshFacts:
        known = SimpleNamespace(table=SimpleNamespace(authority=authority), age_s=0.0)
        mesh = SimpleNamespace(known=known, leaves=SimpleNamespace(all=[]), denial="")
        return mesh_facts(mesh, has_access_control=True, is_catching_up=is_catching_up)

    of_consul = imported(sample("secondary"))
    assert facts(of_consul).intermediate_expires_s_utc
    assert not facts(of_consul, is_catching_up=True).intermediate_expires_s_utc
    assert not facts(of_consul).signing_problem
    assert not facts(replace(of_consul, key="")).signing_problem
    assert "does not match" in facts(replace(of_consul, intermediate="")).signing_problem


@pytest.mark.parametrize("method", [PollPrimaryMesh.METHOD, SignIntermediate.METHOD])
async def test_server_that_cannot_confirm_its_state_serves_no_secondary(method: str) -> None:
    arguments = NOTHING if method == PollPrimaryMesh.METHOD else ("dc2", public_key(make_key()))
    parts = FakeStoreParts()
    store = FakeMeshStore(parts)
    await store.change([make_authority(dict(SETTINGS), now_utc=time.time())])
    parts.failure = NoLeaderError()
    with pytest.raises(RpcError, match="No cluster leader") as failure:
        await handler_of(primary_of(store).methods, method)(["", *arguments], 1.0)
    assert failure.value.code == ErrorCode.NO_LEADER


async def test_former_leader_discards_the_changes_that_it_fetched() -> None:
    first, second = FakeMeshStore(FakeStoreParts()), FakeMeshStore(FakeStoreParts())
    await first.change([Intention("1", "web", "db", "allow")])
    await second.change([Intention("1", "web", "db", "deny")])
    second.is_leader = False
    assert await replicator_of(second, primary_of(first))._replicate(NOTHING) == NOTHING
    assert [intention.action for intention in second.table.intentions()] == ["deny"]


async def test_unknown_token_from_another_datacenter_is_denied_and_counted() -> None:
    store = FakeMeshStore(FakeStoreParts())
    offer, guard = (
        new_mesh_endpoint(store, datacenter="dc1", domains=[], is_enabled=True),
        make_resolver(),
    )
    with pytest.raises(RpcError, match="ACL not found"):
        await handler_of(PrimaryMesh(store, offer, guard).methods, PollPrimaryMesh.METHOD)(
            ["unknown", *NOTHING], 1.0
        )
    assert guard.denial_log.counted["refused.unknown-token"] == 1


@pytest.mark.parametrize("is_whole", [False, True])
async def test_intention_that_takes_the_names_of_an_edited_one_is_replicated(is_whole) -> None:
    first, second = FakeMeshStore(FakeStoreParts()), FakeMeshStore(FakeStoreParts())
    await first.change([Intention("1", "web", "db", "allow")])
    replicator = replicator_of(second, primary_of(first))
    version = await replicator._replicate(NOTHING)
    created = second.table.intention("1").create_index
    await first.change([Intention("1", "api", "db", "allow")])
    await first.change([Intention("2", "web", "db", "deny")])
    await replicator._replicate(NOTHING if is_whole else version)
    found = [(one.source, one.action) for one in second.table.intentions()]
    assert found == [("api", "allow"), ("web", "deny")]
    assert second.table.intention("1").create_index == created


@pytest.mark.parametrize("secret", ["", "unknown", "reader", "of the mesh"])
async def test_primary_neither_shares_records_nor_signs_without_operator_write(secret: str) -> None:
    tokens = Tokens({"anonymous": "", "reader": "operator:r", "of the mesh": "mesh:w acl:w"})
    methods = PrimaryMesh(None, None, resolver_for(tokens)).methods
    requests = PollPrimaryMesh(secret, -1, 0), SignIntermediate(secret, "dc2", b"key")
    assert methods.keys() == {request.METHOD for request in requests}
    for request in requests:
        with pytest.raises(RpcError, match=r"operator:write|ACL not found"):
            await handler_of(methods, request.METHOD)(request.body(), 1.0)


@pytest.mark.parametrize("rpc", [PollPrimaryMesh("t", -1, 0), SignIntermediate("t", "dc2", b"")])
async def test_token_that_is_revoked_while_the_primary_catches_up_gets_nothing(rpc) -> None:
    tokens, store = Tokens({"t": "operator:w"}), FakeMeshStore(FakeStoreParts())
    store.read = AsyncMock(side_effect=tokens.by_secret.clear)
    methods = PrimaryMesh(store, AsyncMock(), resolver_for(tokens)).methods
    with pytest.raises(RpcError, match="ACL not found"):
        await handler_of(methods, rpc.METHOD)(rpc.body(), 1.0)


@pytest.mark.parametrize("timeout_s", [20.0, 10 * WAIT_S])
def test_poll_without_a_change_blocks_for_a_bounded_time(timeout_s: float) -> None:
    async def main() -> None:
        store = FakeMeshStore(FakeStoreParts())
        poll = handler_of(PrimaryMesh(store, AsyncMock(), None).methods, PollPrimaryMesh.METHOD)
        await poll(["", *store.table.revision], timeout_s)
        assert 1 < asyncio.get_running_loop().time() <= min(WAIT_S, timeout_s)

    virtual.run(main())


async def test_primary_without_a_ca_returns_the_unsigned_error() -> None:
    endpoint = Mock(authority=AsyncMock(side_effect=SvcmeshError("no CA")))
    methods = PrimaryMesh(FakeMeshStore(FakeStoreParts()), endpoint, None).methods
    for request in (PollPrimaryMesh("", -1, 0), SignIntermediate("", "dc2", b"key")):
        with pytest.raises(RpcError) as caught:
            await handler_of(methods, request.METHOD)(request.body(), 1.0)
        assert caught.value.code == ErrorCode.UNSIGNED
