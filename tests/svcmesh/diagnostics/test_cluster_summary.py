import asyncio
from datetime import UTC, datetime

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import CheckRecord, ServiceRecord
from svcmesh.diagnostics.cluster_summary import count_instances, last_backup_utc, with_failures
from svcmesh.lib.loop.time_slicing import run_sliced
from tests.svcmesh.diagnostics.world import N1, N2, World

ALL = ResultFilter(EVERYTHING)


def test_counts_total_and_critical_instances_per_service() -> None:
    world = World()
    for owner, service_id in ((N1, "web-1"), (N2, "web-2"), (N2, "db")):
        world.put(owner, ServiceRecord(service_id, service_id.partition("-")[0]))
    world.put(N2, CheckRecord("c", "c", "critical", service_id="web-2"))
    world.put(N2, CheckRecord("d", "d", "warning", service_id="db"))
    instances = asyncio.run(run_sliced(count_instances(world.view, ALL)))
    found = with_failures(world.view, instances.items())
    assert found == [("db", 1, 0), ("web", 2, 1)]


def test_last_backup_is_the_newest_reported_by_any_host() -> None:
    world = World()
    assert last_backup_utc(world.view, ALL) is None
    for owner, day in ((N1, 3), (N2, 5)):
        world.put(owner, ServiceRecord("svcmesh-snapshot", "svcmesh-snapshot"))
        output = f"saved /backup/svcmesh-2026-01-0{day}T120000Z.snap"
        world.put(owner, CheckRecord("c", "c", "passing", output, service_id="svcmesh-snapshot"))
    assert last_backup_utc(world.view, ALL) == datetime(2026, 1, 5, 12, tzinfo=UTC).timestamp()


def test_invalid_date_in_a_check_output_is_not_a_backup() -> None:
    world = World()
    world.put(N1, ServiceRecord("svcmesh-snapshot", "svcmesh-snapshot"))
    output = "svcmesh-2026-99-99T999999Z.snap svcmesh-2026-01-03T120000Z.snap"
    world.put(N1, CheckRecord("c", "c", "passing", output, service_id="svcmesh-snapshot"))
    assert last_backup_utc(world.view, ALL) == datetime(2026, 1, 3, 12, tzinfo=UTC).timestamp()
