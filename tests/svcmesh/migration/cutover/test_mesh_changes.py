"""A cutover does not silently lose service mesh changes that are made after its snapshot."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.migration.cutover import to_svcmesh
from svcmesh.migration.cutover.consul import ConsulError, ReadResult
from svcmesh.migration.cutover.mesh_changes import PATHS, read_mesh_indexes
from svcmesh.migration.cutover.request import CutoverRequest, CutoverStatus


async def copy_while_changing(
    monkeypatch: pytest.MonkeyPatch, records: str | None, **options: bool
) -> list[str]:
    """Copy a store whose `records` change right after the snapshot, and return the warnings."""
    indexes = dict.fromkeys(PATHS.values(), 7)
    consul = MagicMock(peers=[])
    consul.get = AsyncMock(side_effect=lambda path, *_, at: ReadResult([], indexes[path]))
    copy = AsyncMock(keys={}, notes=[])
    if records is not None:
        copy.begin.side_effect = lambda: indexes.update({PATHS[records]: 8})
    monkeypatch.setattr(to_svcmesh, "StoreCopy", lambda *_, **__: copy)
    request, report = CutoverRequest("", **options), CutoverStatus()
    cutover = to_svcmesh.StoreCutover(MagicMock(), consul, request, report, asyncio.Event())
    await cutover._copy_all()
    await cutover.read_last()
    return [line for line in report.lines if line.startswith("Warning")]


async def test_cutover_continues_if_nothing_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    assert await copy_while_changing(monkeypatch, None) == []


@pytest.mark.parametrize("records", PATHS)
async def test_change_aborts_the_cutover(monkeypatch: pytest.MonkeyPatch, records: str) -> None:
    with pytest.raises(SvcmeshError, match=f"^{records} changed in Consul"):
        await copy_while_changing(monkeypatch, records)


async def test_change_is_only_a_warning_with_yes(monkeypatch: pytest.MonkeyPatch) -> None:
    (warning,) = await copy_while_changing(monkeypatch, "intentions", is_sure=True)
    assert "intentions changed in Consul" in warning


async def test_dry_run_expects_changes(monkeypatch):
    assert await copy_while_changing(monkeypatch, "intentions", is_dry=True) == []


async def test_failed_read_is_ignored_only_if_the_mesh_is_disabled() -> None:
    consul: Any = AsyncMock()
    consul.get.side_effect = ConsulError("HTTP 500: Connect must be enabled in order to use this")
    assert await read_mesh_indexes(consul, at="s1") == {}
    consul.get.side_effect = ConsulError("HTTP 500: No cluster leader")
    with pytest.raises(ConsulError):
        await read_mesh_indexes(consul, at="s1")
