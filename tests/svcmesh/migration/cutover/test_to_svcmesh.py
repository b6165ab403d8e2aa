"""The steps of a cutover that run while requests are paused."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, MagicMock

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.migration.cutover import to_svcmesh
from svcmesh.migration.cutover.request import CutoverRequest, CutoverStatus


def cutover_from_one_server(monkeypatch, copy, **options):
    monkeypatch.setattr(to_svcmesh, "StoreCopy", lambda *_, **__: copy)
    monkeypatch.setattr(to_svcmesh, "changed_mesh_records", AsyncMock(return_value=[]))
    consul, request = MagicMock(peers=[MagicMock(is_voter=True)]), CutoverRequest("", **options)
    return to_svcmesh.StoreCutover(MagicMock(), consul, request, CutoverStatus(), asyncio.Event())


@pytest.mark.parametrize(
    ("writes", "options", "aborts"),
    [(0, {}, False), (1, {}, True), (1, {"is_sure": True}, False), (1, {"is_dry": True}, False)],
)
async def test_late_write_aborts_only_a_real_cutover_without_yes(
    monkeypatch, writes, options, aborts
):
    copy = AsyncMock(catch_up=AsyncMock(return_value=writes))
    with pytest.raises(SvcmeshError, match="writing directly") if aborts else nullcontext():
        await cutover_from_one_server(monkeypatch, copy, **options).read_last()


async def test_dry_run_times_the_copy_of_the_records_besides_keys(monkeypatch):
    copy = AsyncMock(catch_up=AsyncMock(return_value=0), finish=lambda **_: asyncio.sleep(0.05))
    assert await cutover_from_one_server(monkeypatch, copy, is_dry=True)._rehearse_pause() > 0.04
