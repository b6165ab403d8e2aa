"""Delaying DNS queries until the catalog and the ACL permissions are ready."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.resolver import UNKNOWN
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.dns import readiness
from svcmesh.dns.readiness import DnsReadiness


async def test_queries_wait_until_the_catalog_has_synced() -> None:
    catalog = Readiness(Sync.SYNCING)
    dns = DnsReadiness(catalog, None)
    first, second = (asyncio.ensure_future(dns.wait()) for _ in range(2))
    await asyncio.sleep(0)
    assert not first.done()
    catalog.change(Sync.COMPLETE)
    assert await asyncio.gather(first, second) == [True, True]
    assert dns.is_ready()


async def test_queries_wait_until_the_dns_token_resolves() -> None:
    resolver: Any = SimpleNamespace(dns=SimpleNamespace(authorizer=None))
    dns = DnsReadiness(Readiness(Sync.COMPLETE), resolver)
    waiting = asyncio.ensure_future(dns.wait())
    for authorizer in (UNKNOWN.authorizer, EVERYTHING):
        await asyncio.sleep(0)
        assert not waiting.done()
        resolver.dns.authorizer = authorizer
        dns.notify_acl_change()
    assert await waiting


async def test_wait_times_out_and_stops_after_prolonged_unreadiness(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(readiness, "WAIT_S", 0.01)
    monkeypatch.setattr(readiness, "UNREADY_S_MAX", 0.02)
    catalog = Readiness(Sync.SYNCING)
    dns = DnsReadiness(catalog, None)
    assert [await dns.wait() for _ in range(4)] == [False] * 4
    monkeypatch.setattr(readiness, "WAIT_S", 60.0)
    assert not await dns.wait(), "fails immediately"
    catalog.change(Sync.COMPLETE, is_isolated=True)
    assert dns.is_ready()
    catalog.change(Sync.SYNCING)
    again = asyncio.ensure_future(dns.wait())
    await asyncio.sleep(0)
    catalog.change(Sync.COMPLETE)
    assert await again


async def test_number_of_waiting_queries_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(readiness, "WAITING_MAX", 1)
    catalog = Readiness(Sync.SYNCING)
    dns = DnsReadiness(catalog, None)
    first = asyncio.ensure_future(dns.wait())
    await asyncio.sleep(0)
    assert not await dns.wait()
    catalog.change(Sync.COMPLETE)
    assert await first
    catalog.change(Sync.SYNCING)
    asyncio.get_running_loop().call_soon(catalog.change, Sync.COMPLETE)
    assert await dns.wait(), "the first query has freed its place"
