"""Leaf certificate renewal over days of simulated time."""

import asyncio
import sys
import threading
import time
from pathlib import Path
from random import Random
from typing import Any

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.mesh.certificates import make_authority, make_key, with_root, without_former
from svcmesh.mesh.leaf_certs import CHECK_INTERVAL_S, RETRY_S, LeafCertManager
from svcmesh.mesh.records import SETTINGS, Leaf
from svcmesh.mesh.signing import OwnServers
from svcmesh.net.rpc import ErrorCode, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from tests.support.builders import new_mesh_endpoint
from tests.svcmesh.api.fake_store import FakeMeshStore, FakeStoreParts

HOUR_S = 3600.0


class Host:
    """An agent's leaf certificates. If `problem` is set, signing raises it."""

    def __init__(self, directory: Path, patch: pytest.MonkeyPatch) -> None:
        self.now, self.problem = 1_800_000_000.0, None
        patch.setattr(time, "time", lambda: self.now)
        self.ahead_s = 0.0
        """How far this host's clock is ahead of the signer's."""
        self._directory = directory
        self._store = FakeMeshStore(FakeStoreParts())
        self._offer = new_mesh_endpoint(self._store, datacenter="dc1", domains=[], is_enabled=True)
        self.start()

    def start(self) -> None:
        self.disk = DataDir(self._directory)
        disk = GroupCommitter(self.disk)
        self.leaves = LeafCertManager(self._store, disk, self, datacenter="dc1", rng=Random(1))

    def restart(self) -> None:
        self.disk.close()
        self.start()

    async def sign(self, service: str, key: str, token: str, *, is_for_root: bool) -> Leaf:
        if self.problem is not None:
            raise self.problem
        own = OwnServers(self._offer, Any)
        self.now -= self.ahead_s
        try:
            return await own.sign(service, key, token, is_for_root=is_for_root)
        finally:
            self.now += self.ahead_s

    async def run_for(self, hours: float) -> None:
        """Advance the clock, checking for renewals every 15 minutes."""
        ends_at = self.now + hours * HOUR_S
        while self.now < ends_at:
            self.now += HOUR_S / 4
            await self.leaves._renew_due(self.now)

    async def rotate_root(self, *, distrusts_old: bool) -> None:
        rotated = with_root(
            self._store.table.authority, "", "", leaf_life_s=72 * HOUR_S, now_utc=self.now
        )
        await self._store.change([without_former(rotated) if distrusts_old else rotated])

    async def check_after(self, seconds: float) -> None:
        self.now += seconds
        await self.leaves._renew_due(self.now)

    @property
    def serial(self) -> int | None:
        found = self.leaves.get("web")
        return None if found is None else found.index


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(tmp_path, monkeypatch)


async def test_a_certificate_is_renewed_after_a_third_of_its_life(host: Host) -> None:
    first = await host.leaves.find("web", "")
    await host.run_for(23.5)
    assert host.serial == first.index
    await host.run_for(1)
    assert host.serial != first.index


async def test_first_certificate_imports_its_libraries_in_a_worker_thread(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, threads = "svcmesh.mesh.certificates", list[str]()

    class Finder:
        @staticmethod
        def find_spec(wanted: str, *_: object) -> None:
            if wanted == name:
                threads.append(threading.current_thread().name)

    # A new import also replaces the attribute of the package, which must be restored too.
    monkeypatch.setattr(name, sys.modules[name])
    monkeypatch.delitem(sys.modules, name)
    monkeypatch.setattr(sys, "meta_path", [Finder, *sys.meta_path])
    await host.leaves.find("web", "")
    assert threads
    assert threading.main_thread().name not in threads


async def test_certificate_survives_two_days_without_servers_and_a_restart(host: Host) -> None:
    first = await host.leaves.find("web", "")
    await host.run_for(22.5)
    host.problem = SvcmeshError("no server answers")
    await host.run_for(24)
    host.restart()
    await host.run_for(24)
    found = await host.leaves.find("web", "")
    assert found.key == first.key
    assert found.leaf.ends_s_utc > host.now
    host.problem = None
    await host.run_for(0.25)
    assert host.serial != first.index


async def test_certificate_is_dropped_when_its_token_is_revoked(host: Host) -> None:
    await host.leaves.find("web", "secret")
    host.problem = RpcError("refused", "ACL not found")
    await host.run_for(25)
    assert host.serial is None
    host.restart()
    assert host.leaves.get("web") is None


@pytest.mark.parametrize(
    ("distrusts_old", "problem", "is_retried_at_once"),
    [
        (True, SvcmeshError("no server answers"), True),
        (True, RpcError(ErrorCode.BUSY, "too many requests"), False),
        (False, SvcmeshError("no server answers"), False),
    ],
)
async def test_failed_renewal_is_retried_at_the_next_check_only_for_a_distrusted_root(
    host: Host, distrusts_old: bool, problem: SvcmeshError, is_retried_at_once: bool
) -> None:
    first = await host.leaves.find("web", "")
    await host.rotate_root(distrusts_old=distrusts_old)
    host.problem = problem
    await host.check_after(CHECK_INTERVAL_S)
    host.problem = None
    await host.check_after(CHECK_INTERVAL_S)
    assert (host.serial != first.index) is is_retried_at_once
    await host.check_after(RETRY_S)
    assert host.serial not in (None, first.index)


async def test_distrusted_certificate_is_dropped_when_its_token_is_revoked(host: Host) -> None:
    await host.leaves.find("web", "secret")
    await host.rotate_root(distrusts_old=True)
    host.problem = RpcError(ErrorCode.REFUSED, "ACL not found")
    await host.check_after(CHECK_INTERVAL_S)
    assert host.serial is None


async def test_migrated_ca_signs_even_if_connect_is_disabled() -> None:
    store = FakeMeshStore(FakeStoreParts())
    offer = new_mesh_endpoint(store, datacenter="dc1", domains=[], is_enabled=False)
    own = OwnServers(offer, Any)
    with pytest.raises(SvcmeshError, match="Connect must be enabled"):
        await own.sign("web", make_key(), "", is_for_root=False)
    await store.change([make_authority(dict(SETTINGS), now_utc=time.time())])
    assert offer.is_enabled
    assert (await own.sign("web", make_key(), "", is_for_root=False)).chain


@pytest.mark.parametrize("ahead_h", [25, 100])
async def test_host_whose_clock_is_ahead_renews_at_the_usual_interval(
    host: Host, ahead_h: int
) -> None:
    host.ahead_s = ahead_h * HOUR_S
    first = await host.leaves.find("web", "")
    await host.run_for(23.5)
    host.restart()
    assert (await host.leaves.find("web", "")).key == first.key
    await host.run_for(1)
    assert host.serial not in (None, first.index)


async def test_certificate_is_renewed_when_the_clock_is_set_back(host: Host) -> None:
    host.ahead_s = 100 * HOUR_S
    first = await host.leaves.find("web", "")
    host.now, host.ahead_s = host.now - host.ahead_s, 0.0
    await host.run_for(0.25)
    assert host.serial not in (None, first.index)


async def test_root_that_expired_while_the_cluster_was_off_is_replaced(host: Host) -> None:
    first = await host.leaves.find("web", "")
    host.now += 11 * 365 * 24 * HOUR_S
    host.restart()
    found = await host.leaves.find("web", "")
    assert found.leaf.root_id != first.leaf.root_id
    assert found.leaf.ends_s_utc > host.now


async def test_ca_is_created_without_the_callers_token_but_replaced_with_it(host: Host) -> None:
    class Store(FakeMeshStore):
        async def change(self, *args: Any, **options: Any) -> bool:
            tokens.append(TOKEN.get())
            return await super().change(*args, **options)

    tokens = []
    endpoint = new_mesh_endpoint(
        Store(FakeStoreParts()), datacenter="dc1", domains=[], is_enabled=True
    )
    TOKEN.set("narrow")
    await endpoint.authority()
    host.now += 11 * 365 * 24 * HOUR_S
    await endpoint.authority()
    assert (tokens, TOKEN.get()) == ([None, "narrow"], "narrow")


async def test_saving_does_not_hide_a_cancellation(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    def hang(*_: object) -> asyncio.Future[None]:
        loop.call_soon(task.cancel)
        return loop.create_future()

    loop = asyncio.get_running_loop()
    await host.leaves.find("web", "")
    monkeypatch.setattr(GroupCommitter, "save", hang)
    task = asyncio.create_task(host.leaves.find("web", "another token"))
    await asyncio.wait([task])
    assert task.cancelled()
