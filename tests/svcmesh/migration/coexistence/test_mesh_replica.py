"""The local replica of Consul's service mesh state."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.migration.coexistence import mesh_replica as module
from svcmesh.migration.coexistence.mesh_replica import FILE, ConsulMesh
from svcmesh.migration.coexistence.mesh_responses import intentions_untrusted
from svcmesh.migration.coexistence.reads import ConsulReads
from tests.support.builders import new_consul_servers
from tests.support.patience import until
from tests.svcmesh.migration.coexistence.consul import FakeConsul, FakeRequest, FakeResponse, consul
from tests.svcmesh.migration.coexistence.tracker import FakeTracker

ROOT = {
    "ID": "d9:2d", "Name": "Consul CA Root Cert", "SerialNumber": 10, "SigningKeyID": "fb:e2",
    "ExternalTrustDomain": "112f6461", "NotBefore": "2026-12-20T23:37:52Z",
    "NotAfter": "2036-12-20T23:37:52Z", "RootCert": "PEM", "IntermediateCerts": None,
    "Active": True, "PrivateKeyType": "ec", "PrivateKeyBits": 256, "CreateIndex": 12,
    "ModifyIndex": 12,
}  # fmt: skip

SAVED_MARKERS = b"d9:2d", b"api"
"""Bytes that identify the root and the intention in the saved file."""


class Cluster:
    """Fake Consul mesh endpoints, whose intention's action depends on `allowed`."""

    def __init__(self) -> None:
        self.allowed, self.index, self.matches = True, 5, 0
        self.changed = asyncio.Event()

    def change(self) -> None:
        self.allowed, self.index = not self.allowed, self.index + 1
        self.changed.set()
        self.changed = asyncio.Event()

    async def answer(self, asked: FakeRequest) -> FakeResponse:
        url = urlsplit(asked.target)
        given = parse_qs(url.query)
        if url.path == "/v1/connect/intentions":
            if given.get("index") == [str(self.index)]:
                await self.changed.wait()
        elif "index" in given:
            await asyncio.sleep(60.0)
        value: Any = []
        if url.path == "/v1/connect/ca/roots":
            value = {"ActiveRootID": "d9:2d", "TrustDomain": "112f6461.consul", "Roots": [ROOT]}
        elif url.path == "/v1/config/service-defaults":
            value = [{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}]
        elif url.path.endswith("/match"):
            token, self.matches = asked.headers["x-consul-token"], self.matches + 1
            if any(token not in (f"of-{name}", "of-all") for name in given["name"]):
                return FakeResponse(b"Permission denied", 403)
            # `web` has its own intention, and all other services match the wildcard.
            one = {"ID": "a", "SourceName": "api", "Action": "allow" if self.allowed else "deny"}
            value = {
                name: [one | {"DestinationName": "web" if name == "web" else "*"}]
                for name in given["name"]
            }
        return FakeResponse(json.dumps(value).encode(), headers={"X-Consul-Index": str(self.index)})


@asynccontextmanager
async def replicating(directory: Path, *servers: FakeConsul) -> AsyncIterator[ConsulMesh]:
    disk = DataDir(directory)
    client = new_consul_servers([one.address for one in servers], Random(), is_needed=lambda: False)
    reads = ConsulReads("dc1", {"dc1": client}, FakeTracker(), lambda: "", Random())
    mesh = ConsulMesh(reads, FakeTracker(), GroupCommitter(disk), "dc1")
    running = asyncio.create_task(mesh.run())
    try:
        yield mesh
    finally:
        running.cancel()
        await mesh.close()
        reads.close()
        client.close()
        disk.close()


def decision(mesh: ConsulMesh, called: str = "web") -> bool:
    return mesh.table.decide("api", called, default=False).is_allowed


async def test_changed_intention_takes_effect_immediately(tmp_path: Path) -> None:
    cluster = Cluster()
    async with consul(cluster.answer) as one, replicating(tmp_path, one) as mesh:
        table = await mesh.use("web", "of-web")
        assert table.authority is not None
        assert table.authority.trust_domain == "112f6461.consul"
        await until(lambda: mesh.table.entry("service-defaults", "web") is not None)
        assert decision(mesh)
        cluster.change()
        await until(lambda: not decision(mesh))


async def test_revoked_token_of_another_sidecar_does_not_hide_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RETRY_S", 0.001)
    cluster, revoked = Cluster(), set[str]()

    async def answer(asked: FakeRequest) -> FakeResponse:
        if asked.headers["x-consul-token"] in revoked:
            return FakeResponse(b"ACL not found", 403)
        return await cluster.answer(asked)

    async with consul(answer) as one, replicating(tmp_path, one) as mesh:
        await mesh.use("web", "of-web")
        await mesh.use("db", "of-db")
        revoked.add("of-db")
        # The first change may still arrive on a query from before the revocation.
        for _ in range(3):
            cluster.change()
            await until(lambda: decision(mesh) == cluster.allowed)
        assert not decision(mesh)


def test_intentions_without_ids_stay_distinct() -> None:
    matches = {
        "db": [{"SourceName": "web-api", "DestinationName": "db", "Action": "deny"}],
        "api-db": [{"SourceName": "web", "DestinationName": "api-db", "Action": "allow"}],
    }
    (first,), (second,) = intentions_untrusted(json.dumps(matches).encode()).values()
    assert first.id != second.id


async def test_wildcard_intentions_come_from_the_latest_response(tmp_path: Path) -> None:
    cluster = Cluster()
    async with consul(cluster.answer) as one, replicating(tmp_path, one) as mesh:
        await mesh.use("db", "of-db")
        assert decision(mesh, "db")
        # Stop watching `db`, whose last response had the old wildcard intention.
        mesh._tokens.clear()
        cluster.change()
        await mesh.use("cache", "of-cache")
        assert not decision(mesh, "cache")


async def test_services_with_the_same_token_are_fetched_together(tmp_path: Path) -> None:
    cluster = Cluster()
    async with consul(cluster.answer) as one, replicating(tmp_path, one) as mesh:
        for name in ("web", "db", "cache"):
            await mesh.use(name, "of-all")
        await until(lambda: not mesh._outdated)
        before = cluster.matches
        cluster.change()
        await until(lambda: not decision(mesh) and not mesh._outdated)
        assert cluster.matches == before + 1
        # A service that the token can no longer read does not block the others.
        mesh._tokens |= {"web": "of-web", "db": "of-web"}
        cluster.change()
        await until(lambda: decision(mesh))


@pytest.mark.parametrize(
    ("source", "is_local"),
    [
        ({}, True),
        ({"SourceNS": "default", "SourcePartition": "default"}, True),
        ({"SourceNS": "*", "SourcePartition": "*"}, True),
        ({"SourceNS": "team-a"}, False),
        ({"SourcePartition": "team-a"}, False),
        ({"SourcePeer": "cluster-02"}, False),
        ({"SourceSamenessGroup": "all"}, False),
        ({"SourceSamenessGroup": "all", "Action": "deny"}, True),
    ],
)
def test_intentions_for_sources_in_other_clusters_are_ignored(
    source: dict[str, str], is_local: bool
) -> None:
    one = {"SourceName": "api", "DestinationName": "web", "Action": "allow", **source}
    (found,) = intentions_untrusted(json.dumps({"web": [one]}).encode()).values()
    assert [intention.source for intention in found] == ["api"] * is_local


async def test_use_fails_if_the_token_cannot_read_intentions(tmp_path: Path) -> None:
    async with consul(Cluster().answer) as one, replicating(tmp_path, one) as mesh:
        with pytest.raises(SvcmeshError, match="match for web"):
            await mesh.use("web", "of-db")
        assert (await mesh.use("web", "of-web")).authority is not None


async def test_replica_survives_a_restart_without_consul(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "SAVE_S", 0.0)
    async with consul(Cluster().answer) as one, replicating(tmp_path, one) as mesh:
        await mesh.use("web", "of-web")
        file = tmp_path / FILE
        await until(
            lambda: file.exists() and all(one in file.read_bytes() for one in SAVED_MARKERS)
        )
    async with replicating(tmp_path) as mesh:
        assert (await mesh.use("web", "of-web")).authority is not None
        assert decision(mesh)
