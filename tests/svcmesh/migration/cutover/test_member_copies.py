"""The external copy of a Consul member whose host dies during the cutover."""

import asyncio

import pytest

from gossip.serf.events import MemberStatus
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import HealthStatus, NodeRecord, ServiceRecord
from svcmesh.migration.cutover.member_copies import INTERVAL_S, fail_copies_of_dead_members
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.fakes import member

ID, OTHER_ID = (f"0000000{digit}-0000-4000-8000-000000000000" for digit in (1, 2))
WEB = ServiceRecord("web", "web")


@in_virtual_time
@pytest.mark.parametrize(
    ("status", "node_id", "services", "is_critical"),
    [
        pytest.param(MemberStatus.FAILED, ID, [WEB], True, id="failed"),
        pytest.param(MemberStatus.LEFT, ID, [WEB], True, id="left"),
        pytest.param(MemberStatus.ALIVE, ID, [WEB], False, id="still running Consul"),
        pytest.param(MemberStatus.FAILED, OTHER_ID, [WEB], False, id="external namesake"),
        pytest.param(MemberStatus.FAILED, ID, [], False, id="copied only for its sessions"),
    ],
)
async def test_copy_is_critical_once_its_member_is_gone(status, node_id, services, is_critical):
    own = LocalNode("s1", "id-1", "dc1", 1, 1, False, directory=None)
    catalog = Catalog(own, send=lambda *_: None, raise_epoch=lambda _: None)
    catalog.start()
    members = [member("never-copied", MemberStatus.FAILED), member("consul1", status, id=ID)]
    task = asyncio.create_task(fail_copies_of_dead_members(catalog, lambda: members))
    await asyncio.sleep(2 * INTERVAL_S)

    for record in NodeRecord("consul1", "10.0.0.1", "dc1", id=node_id), *services:
        catalog.put_external("consul1", record)
    await asyncio.sleep(2 * INTERVAL_S)
    written = [*catalog.replica.external.versions()]
    await asyncio.sleep(2 * INTERVAL_S)
    task.cancel()

    checks = catalog.view.node("consul1").checks.values()
    assert [row.record.status for row in checks] == [HealthStatus.CRITICAL] * is_critical
    assert [*catalog.replica.external.versions()] == written, "the check is written only once"
