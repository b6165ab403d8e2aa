"""A server limits the total size of the reports that it stores for other agents."""

import asyncio
from unittest.mock import Mock

import pytest

from svcmesh.acl import report_sync
from svcmesh.acl.report_sync import ALIVE_S, AgentReports
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.mesh.connection_reports import ConnectionReport
from svcmesh.net.rpc import RpcError
from tests.support.virtual import run
from tests.svcmesh.net.rpc.wire import handler_of


def test_report_of_a_departed_agent_stops_counting_toward_the_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(report_sync, "REPORTS_BYTES_MAX", 150)

    async def main() -> None:
        disk = GroupCommitter(DataDir(None))
        reports = AgentReports(Mock(), disk, ConnectionReport, file="reports")
        receive, text = handler_of(reports.methods, ConnectionReport.METHOD), b"x" * 100
        await receive(["departed", text], 1.0)
        with pytest.raises(RpcError, match="limit reached"):
            await receive(["new", text], 1.0)
        await asyncio.sleep(3 * ALIVE_S)
        assert not reports.others()
        await receive(["new", text], 1.0)
        assert reports.others() == {"new": ConnectionReport("new", text)}

    run(main())
