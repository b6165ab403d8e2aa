"""An agent's report is sent to all servers and saved to disk."""

import asyncio
from random import Random
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.acl import report_sync
from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.report_sync import ALIVE_S, POLL_S, SAVE_S, AgentReports
from svcmesh.acl.server_sync import WARN_AFTER_S, ServerSync
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.mesh.connection_reports import ConnectionReport
from svcmesh.net.rpc import Address, RpcError
from tests.support.builders import new_rpc_pool
from tests.support.virtual import run
from tests.svcmesh.lib.disk.faults import FullDisk
from tests.svcmesh.net.rpc.wire import handler_of


def report() -> ConnectionReport:
    return ConnectionReport("n1", b"")


def test_report_is_saved_after_a_full_disk_recovers_even_without_changes() -> None:
    async def main() -> None:
        disk = FullDisk(DataDir(None))
        tokens = AgentTokenStore(load_config({"dev": True}, []).acl, disk)
        servers = ServerSync(new_rpc_pool(), tuple, tokens, node_name="n1", rng=Random(1))
        reports = AgentReports(servers, disk, ConnectionReport, file="noted")
        noted = b""
        running = asyncio.create_task(reports.run(lambda: noted, report, lambda: noted))
        await asyncio.sleep(10)
        noted = b"1"
        await asyncio.sleep(10)
        disk.is_full = False
        await asyncio.sleep(2 * ALIVE_S)
        assert disk.data_dir.load("noted", bytes) == b"1"
        running.cancel()

    run(main())


class RejectingPool:
    """An RPC pool in which one server rejects calls for the first two hours."""

    async def call(self, server: Address, *_: object, timeout_s: float) -> None:
        if server[0] == "10.0.0.2" and loop_time() < 2 * HOUR_S:
            raise RpcError("refused", "there is no room for n1")


HOUR_S = 3600


def loop_time() -> float:
    return asyncio.get_running_loop().time()


def test_server_that_keeps_rejecting_reports_is_logged_once_an_hour(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        disk = GroupCommitter(DataDir(None))
        tokens = AgentTokenStore(load_config({"dev": True}, []).acl, disk)
        alive = [(f"10.0.0.{number}", 8300) for number in (1, 2)]
        calls: Any = RejectingPool()
        servers = ServerSync(calls, lambda: alive, tokens, node_name="n1", rng=Random(1))
        reports = AgentReports(servers, disk, ConnectionReport, file="noted")
        running = asyncio.create_task(reports.run(lambda: 1, report, bytes))
        found = list[int]()
        for until_s in (WARN_AFTER_S - 1, HOUR_S, 4 * HOUR_S):
            await asyncio.sleep(until_s - loop_time())
            found.append(caplog.text.count("10.0.0.2:8300 has not accepted"))
        running.cancel()
        assert found == [0, 1, 2]
        assert "10.0.0.1" not in caplog.text
        assert "for 5 minutes: there is no room for n1" in caplog.text

    run(main())


def test_report_is_sent_after_a_change_and_as_a_heartbeat_and_saved_at_a_bounded_rate() -> None:
    async def main() -> None:
        servers, disk, version = Mock(send_to_all=AsyncMock()), Mock(), None
        reports = AgentReports(servers, disk, ConnectionReport, file="noted")
        running = asyncio.create_task(reports.run(lambda: version, report, lambda: version))
        await asyncio.sleep(POLL_S / 2)

        async def sent_and_saved(*versions: bytes | None, each_s: float) -> tuple[int, int]:
            nonlocal version
            servers.reset_mock()
            disk.reset_mock()
            for version in versions:  # noqa: B007 -- the task reads it
                await asyncio.sleep(each_s)
            return servers.send_to_all.call_count, disk.save.call_count

        assert await sent_and_saved(None, each_s=ALIVE_S) == (0, 0)
        assert await sent_and_saved(b"first", each_s=POLL_S) == (1, 1)
        assert await sent_and_saved(b"first", each_s=2 * ALIVE_S) == (2, 0)
        changes = [bytes([number]) for number in range(round(2 * SAVE_S / POLL_S) + 1)]
        assert await sent_and_saved(*changes, each_s=POLL_S) == (len(changes), 2)
        assert await sent_and_saved(changes[-1], each_s=2 * SAVE_S) == (0, 1)
        running.cancel()

    run(main())


def test_report_replaces_the_previous_one_and_departed_agents_free_their_space(monkeypatch) -> None:
    monkeypatch.setattr(report_sync, "REPORTS_BYTES_MAX", 150)

    async def main() -> None:
        reports = AgentReports(Mock(send_to_all=AsyncMock()), Mock(), ConnectionReport, file="f")
        running = asyncio.create_task(reports.run(lambda: 1, report, bytes))
        receive, text = handler_of(reports.methods, ConnectionReport.METHOD), b"x" * 100
        for _ in range(3):
            await receive(["departed", text], 1.0)
        await asyncio.sleep(4 * ALIVE_S)
        await receive(["new", text], 1.0)
        await asyncio.sleep(1.5 * ALIVE_S)
        assert reports.others().keys() == {"new"}
        running.cancel()

    run(main())
