"""Delaying DNS queries until the catalog and the ACL permissions are ready."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.resolver import UNKNOWN
from svcmesh.catalog.readiness import Readiness
from svcmesh.dns import readiness
from svcmesh.dns.readiness import DnsReadiness


async def test_queries_wait_until_the_catalog_is_whole() -> None:
    catalog = Readiness(is_ready=False)
    dns = DnsReadiness(catalog, None)
    first, second = (asyncio.ensure_future(dns.wait()) for _ in range(2))
    await asyncio.sleep(0)
    assert not first.done()
    catalog.change(is_ready=True, is_alone=False)
    assert await asyncio.gather(first, second) == [True, True]
    assert dns.is_ready()


async def test_they_wait_until_it_is_known_what_may_be_shown() -> None:
    judge: Any = SimpleNamespace(by_default=None)
    dns = DnsReadiness(Readiness(is_ready=True), judge)
    waiting = asyncio.ensure_future(dns.wait())
    for rights in (UNKNOWN.rights, EVERYTHING):
        await asyncio.sleep(0)
        assert not waiting.done()
        judge.by_default = rights
        dns.note_judged()
    assert await waiting


async def test_they_wait_for_a_moment_only_and_not_for_ever(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(readiness, "WAIT_S", 0.01)
    monkeypatch.setattr(readiness, "PATIENCE_S", 0.02)
    catalog = Readiness(is_ready=False)
    dns = DnsReadiness(catalog, None)
    assert [await dns.wait() for _ in range(4)] == [False] * 4
    monkeypatch.setattr(readiness, "WAIT_S", 60.0)
    assert not await dns.wait(), "fails immediately"
    catalog.change(is_ready=True, is_alone=True)
    assert dns.is_ready()
    catalog.change(is_ready=False, is_alone=False)
    again = asyncio.ensure_future(dns.wait())
    await asyncio.sleep(0)
    catalog.change(is_ready=True, is_alone=False)
    assert await again


async def test_a_bounded_number_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(readiness, "WAITING_MAX", 1)
    catalog = Readiness(is_ready=False)
    dns = DnsReadiness(catalog, None)
    first = asyncio.ensure_future(dns.wait())
    await asyncio.sleep(0)
    assert not await dns.wait()
    catalog.change(is_ready=True, is_alone=False)
    assert await first
