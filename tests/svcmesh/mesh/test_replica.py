"""Mesh replication to client agents, and their connection reports."""

import asyncio
import time
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

import pytest
from msgspec.msgpack import encode
from msgspec.structs import replace

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.report_sync import ALIVE_S
from svcmesh.acl.rules import parse_policy
from svcmesh.acl.server_sync import ServerSync
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.mesh.certificates import make_authority, with_root, without_former
from svcmesh.mesh.connection_reports import ConnectionReports
from svcmesh.mesh.connection_stats import ConnectionStats
from svcmesh.mesh.records import SETTINGS, Intention, pack_records
from svcmesh.mesh.replica import (
    INTERVAL_S,
    REPORTS_MAX,
    MeshReplica,
    MeshUpdate,
    PollMesh,
    ReportWithdrawnRoot,
)
from svcmesh.mesh.state import MeshUnknownError
from svcmesh.net.rpc import RpcError
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from svcmesh.store.results import NoLeaderError
from tests.support.builders import new_mesh_endpoint
from tests.support.virtual import in_virtual_time, run
from tests.svcmesh.api.fake_store import FakeMeshStore, FakeStoreParts
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire

SERVER = ("10.0.0.1", 8300)


class World:
    """A server's mesh endpoint, and a fake RPC pool that reaches it."""

    watchdog = IdleWatchdog()

    def __init__(self) -> None:
        self.parts = FakeStoreParts()
        self.store = FakeMeshStore(self.parts)
        offer = new_mesh_endpoint(self.store, datacenter="dc1", domains=[], is_enabled=True)
        self.methods = offer.methods
        self.refuses = False
        self.asked: list[tuple[str, str | None]] = []
        self.disk = GroupCommitter(DataDir(None))
        self.servers = self.reached_from("n1")

    def reached_from(self, node: str) -> ServerSync:
        tokens = AgentTokenStore(load_config({"dev": True}, []).acl, self.disk)
        calls: Any = self
        return ServerSync(calls, lambda: [SERVER], tokens, node_name=node, rng=Random(1))

    @on_the_wire
    async def call(self, server: object, method: str, body: Any, *, timeout_s: float) -> Any:
        assert server == SERVER
        self.asked.append((method, TOKEN.get()))
        if self.refuses:
            raise RpcError("refused", "Permission denied")
        return await handler_of(self.methods, method)(body, timeout_s)


def scene(work: Callable[[World], Coroutine[None, None, None]]) -> None:
    async def main() -> None:
        await work(World())

    run(main())


def test_replica_receives_changes_through_a_long_poll() -> None:
    async def work(world: World) -> None:
        copy = MeshReplica(world.servers, world.disk)
        following = asyncio.create_task(copy.run(list))
        table = await copy.use()
        assert table.authority is not None
        assert not table.authority.key
        await asyncio.sleep(20)
        assert world.asked == [("mesh.copy", ANONYMOUS)] * 2
        await world.store.change([Intention("i", "web", "db", "deny")])
        await asyncio.sleep(0.001)
        assert not copy.table.decide("web", "db", default=True).is_allowed
        await world.store.change(gone=[("intention", "i")])
        await asyncio.sleep(0.3)
        assert copy.table.decide("web", "db", default=True).is_allowed
        following.cancel()

    scene(work)


def test_burst_of_changes_arrives_in_few_updates(monkeypatch) -> None:
    monkeypatch.setattr("svcmesh.acl.server_sync.JITTER_S", 0.0)

    async def work(world: World) -> None:
        copy = MeshReplica(world.servers, world.disk)
        following = asyncio.create_task(copy.run(list))
        await copy.use()
        for number in range(100):
            await world.store.change([Intention(f"i{number}", f"web{number}", "db", "deny")])
            await asyncio.sleep(0.002)
        await asyncio.sleep(INTERVAL_S)
        assert len(copy.table.intentions()) == 100
        assert len(world.asked) <= 7
        following.cancel()

    scene(work)


def test_server_without_a_leader_does_not_confirm_an_unchanged_replica() -> None:
    async def work(world: World) -> None:
        copy = MeshReplica(world.servers, world.disk)
        following = asyncio.create_task(copy.run(list))
        await copy.use()
        world.parts.failure = NoLeaderError()
        await asyncio.sleep(100)
        assert copy.age_s >= 100
        assert (await copy.use()).authority is not None
        world.parts.failure = None
        await asyncio.sleep(100)
        assert copy.age_s < 31
        following.cancel()

    scene(work)


def test_denied_replica_fails_without_waiting() -> None:
    async def work(world: World) -> None:
        world.refuses = True
        copy = MeshReplica(world.servers, world.disk)
        following = asyncio.create_task(copy.run(list))
        with pytest.raises(MeshUnknownError, match="Permission denied"):
            await copy.use()
        assert asyncio.get_running_loop().time() < 1
        following.cancel()

    scene(work)


def test_connection_reports_are_repeated_and_expire_when_the_agent_stops() -> None:
    async def work(world: World) -> None:
        client, server = (
            ConnectionReports(world.reached_from(one), world.disk) for one in ("n1", "s1")
        )
        world.methods = server.methods
        reporting = asyncio.create_task(client.run())
        await asyncio.sleep(2 * ALIVE_S)
        assert world.asked == []  # There is nothing to report.
        client.own.note("web", "db", ConnectionStats(1, 2**31))
        await asyncio.sleep(1.5 * ALIVE_S)
        ((pair, seen),) = (await server.all()).since(0.0)
        assert (pair, seen.allowed) == (("web", "db"), 1)
        # No token is sent, because a server that has none of its own is trusted.
        assert world.asked == [("mesh.seen", "")] * 2
        reporting.cancel()
        await asyncio.sleep(2.5 * ALIVE_S)
        assert [*(await server.all()).since(0.0)] == []

    scene(work)


async def world_with_ca():
    world = World()
    authority = make_authority(dict(SETTINGS), now_utc=time.time())
    await world.store.change([replace(authority, config='{"LeafCertTTL": "72h"}')])
    return world


@in_virtual_time
async def test_replica_has_neither_the_key_nor_the_configuration_of_the_ca():
    world = await world_with_ca()
    copy = MeshReplica(world.servers, world.disk)
    following = asyncio.create_task(copy.run(list))
    authority = (await copy.use()).authority
    assert (authority.key, authority.config) == ("", "")
    following.cancel()


@in_virtual_time
async def test_refused_replica_tries_each_service_token_once():
    world = World()
    world.refuses = True
    copy = MeshReplica(world.servers, world.disk)
    following = asyncio.create_task(copy.run(lambda: ["of-web", "of-db", "of-web"]))
    with pytest.raises(MeshUnknownError):
        await copy.use()
    assert [token for _, token in world.asked] == [ANONYMOUS, "of-web", "of-db"]
    assert copy.denial == "Permission denied"
    following.cancel()


@pytest.mark.parametrize(
    ("rules", "is_accepted"),
    [
        ('service_prefix "" { policy = "read" }', True),
        ('service_prefix "" { policy = "read" intentions = "deny" }', False),
        ('service_prefix "" { policy = "read" } service "vault" { policy = "deny" }', False),
        ('service_prefix "" { policy = "deny" intentions = "read" }', False),
    ],
)
def test_replication_accepts_a_token_that_reads_all_services_and_intentions(rules, is_accepted):
    missing = PollMesh("n1", 1, 2).missing(Authorizer(parse_policy(rules).rules))
    assert (missing is None) == is_accepted


@in_virtual_time
@pytest.mark.parametrize(("is_recovered", "root_count"), [(False, 1), (True, 2)])
async def test_report_distrusts_a_root_only_once_and_only_after_a_recovery(
    is_recovered, root_count
):
    world = await world_with_ca()
    index = world.store.table.authority.modify_index
    world.store.recovered_index = index if is_recovered else index - 1
    seen = set()
    for _ in range(3):
        (root,) = world.store.table.authority.roots
        seen.add(root.id)
        await world.servers.send_to_all(ReportWithdrawnRoot("n1", root.id))
    assert len(seen) == root_count


@in_virtual_time
@pytest.mark.parametrize("is_generated", [False, True])
async def test_report_does_not_replace_an_operators_root_or_another_one(is_generated):
    world = await world_with_ca()
    authority = world.store.table.authority
    root = replace(authority.roots[0], is_ours=is_generated)
    await world.store.change([replace(authority, roots=(root,))])
    world.store.recovered_index = 100
    before = world.store.table.authority
    await world.servers.send_to_all(ReportWithdrawnRoot("n1", "other" if is_generated else root.id))
    assert world.store.table.authority == before


@in_virtual_time
async def test_replica_accepts_a_withdrawn_root_if_the_servers_ignore_its_reports():
    world = await world_with_ca()
    world.store.recovered_index = 0
    copy, old = MeshReplica(world.servers, world.disk), world.store.table.authority
    rotated = with_root(old, "", "", leaf_life_s=1, now_utc=time.time())
    later = replace(without_former(rotated), modify_index=50)

    def update(authority):
        return encode(MeshUpdate((authority.modify_index, 0), True, pack_records([authority]), []))

    await copy.apply_untrusted(update(later))
    for _ in range(REPORTS_MAX):
        with pytest.raises(MeshUnknownError, match="withdrawn root"):
            await copy.apply_untrusted(update(old))
    assert (copy.table.authority.roots, len(world.asked)) == (later.roots, REPORTS_MAX)
    await copy.apply_untrusted(update(old))
    assert copy.table.authority.roots == old.roots
