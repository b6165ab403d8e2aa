"""An agent's ACL denials reach the servers and survive a restart."""

import asyncio
from unittest.mock import AsyncMock, Mock

from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.denials import Denials
from svcmesh.acl.report_sync import SAVE_S
from svcmesh.acl.reports import DenialReport, DenialReports
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.support import virtual

WEB = RequiredAccess(Resource.SERVICE, AccessLevel.READ, "web")


def test_denial_is_reported_and_is_loaded_after_a_restart() -> None:
    async def main() -> None:
        disk, servers = GroupCommitter(DataDir(None)), Mock(node_name="n1", send_to_all=AsyncMock())
        before, after = Denials(lambda: 1.0), Denials(lambda: 2.0)
        running = asyncio.create_task(DenialReports(before, servers, disk, is_lenient=bool).run())
        await asyncio.sleep(1)
        before.record("a", WEB)
        await asyncio.sleep(2 * SAVE_S)
        running.cancel()
        servers.send_to_all.assert_called_with(DenialReport("n1", False, before.pack()))
        DenialReports(after, servers, disk, is_lenient=bool)
        assert after.pack() == before.pack()

    virtual.run(main())
