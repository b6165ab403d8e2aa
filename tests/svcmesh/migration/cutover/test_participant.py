"""An agent's saved cutover state, and the faults that it reports before the store cutover."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import msgspec
import pytest

from svcmesh.cluster.common.tags import CUT_OFF_TAG
from svcmesh.config import load_config
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.migration.cutover.participant import Cutover
from svcmesh.migration.cutover.survey import QUERY, AgentReport
from svcmesh.net.tls.certificate import Certificate
from svcmesh.store.cutover.cutover_state import INITIAL_STATE
from tests.support.patience import until


async def reported_faults(
    data_dir: Path | None = None,
    *,
    is_server: bool = True,
    certificates: Sequence[Certificate] = (),
    tags: Mapping[str, str] | None = None,
) -> tuple[str, ...]:
    """Send the survey query to an agent, and return the faults in its response."""
    config = replace(load_config({"dev": True}, []), data_dir=data_dir, server=is_server)
    lan = MagicMock()
    gossip = lan.pool.gossip
    gossip.local.tags = tags or {}
    cutover = Cutover(
        lambda: config,
        active_store=MagicMock(run=AsyncMock()),
        data_dir=DataDir(None),
        disk=MagicMock(),
        lan=lan,
        catalog=MagicMock(),
        events=MagicMock(),
        store=MagicMock(server=None),
        tls=MagicMock(certificates=certificates),
        read=AsyncMock(),
    )
    cutover.start()
    lan.on_query(SimpleNamespace(name=QUERY))
    await until(lambda: gossip.respond.called)
    await cutover.close()
    _, payload = gossip.respond.call_args.args
    return msgspec.json.decode(payload, type=AgentReport).faults


@pytest.mark.parametrize(
    ("is_server", "free_mb", "faults"),
    [(True, 255, ("only 255 MB are free in data_dir",)), (True, 256, ()), (False, 255, ())],
)
async def test_low_disk_space_is_a_fault_only_on_servers(
    is_server: bool,
    free_mb: int,
    faults: tuple[str, ...],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    usage = SimpleNamespace(f_frsize=2**20, f_bavail=free_mb, f_blocks=1000)
    monkeypatch.setattr("os.statvfs", lambda _: usage)
    assert await reported_faults(tmp_path, is_server=is_server) == faults


async def test_unwritable_data_dir_is_a_fault(tmp_path: Path) -> None:
    assert await reported_faults(tmp_path / "deleted", is_server=False) == (
        "cannot write to data_dir: No such file or directory",
    )


async def test_expired_certificate_is_a_fault() -> None:
    certificates = [
        Certificate("old.pem", datetime(2020, 1, 2, tzinfo=UTC)),
        Certificate("new.pem", datetime(9999, 1, 1, tzinfo=UTC)),
    ]
    assert await reported_faults(certificates=certificates) == (
        "certificate old.pem expired on 2020-01-02: renew it",
    )


async def test_unreachable_servers_are_a_fault() -> None:
    assert await reported_faults(tags={CUT_OFF_TAG: "tls"}) == (
        "cannot reach svcmesh servers (tls): run `svcmesh doctor` on the node",
    )


def state_at_start(root):
    active_store = MagicMock()
    unused = {name: MagicMock() for name in ("disk", "lan", "catalog", "events", "tls", "read")}
    with closing(DataDir(root)) as data_dir:
        store = MagicMock(server=None)
        Cutover(MagicMock(), active_store=active_store, data_dir=data_dir, store=store, **unused)
    return active_store.begin.call_args.args[0]


@pytest.mark.parametrize("content", [b"", b"2", b"2:", b"2:svcm", b"\xb2:svcmesh", bytes(9)])
async def test_damaged_cutover_state_prevents_every_start_until_it_is_repaired(tmp_path, content):
    file = tmp_path / "counts"
    file.write_bytes(content)
    for _ in range(2):
        with pytest.raises(StorageError, match=r"/counts is damaged .* Copy the file"):
            state_at_start(tmp_path)
    file.write_bytes(b"2:svcmesh")
    assert state_at_start(tmp_path) == (2, "svcmesh")
    file.unlink()
    assert state_at_start(tmp_path) == INITIAL_STATE
