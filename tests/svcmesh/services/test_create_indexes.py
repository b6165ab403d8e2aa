"""The `CreateIndex` of local instances across restarts."""

from contextlib import asynccontextmanager, closing

from svcmesh.catalog.records import RECORD_BYTES_MAX, ServiceRecord
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.services.create_indexes import CreateIndexes
from svcmesh.services.persistence import REGISTRATIONS
from svcmesh.services.publisher import LocalPublisher
from tests.svcmesh.catalog.pair import Pair


@asynccontextmanager
async def started(root, *services):
    with closing(DataDir(root, journaled=REGISTRATIONS)) as data_dir:
        disk = GroupCommitter(data_dir)
        view = CatalogView(local_node_id="id", datacenter="dc1", index_start=1)
        numbers = CreateIndexes(disk, view)
        numbers.load(services)
        yield numbers
        await disk.close()


async def test_raised_number_is_saved_and_later_instances_are_younger(tmp_path):
    async with started(tmp_path) as numbers:
        assert (numbers.number("web"), numbers.number("db")) == (2, 3)
        await numbers.settle(["web"], {"web": 9})
    async with started(tmp_path, "web", "db") as numbers:
        assert numbers.unseen == {"db"}
        assert [numbers.number(name) for name in ("web", "db", "api")] == [9, 3, 10]


async def test_number_is_forgotten_with_its_instance(tmp_path):
    async with started(tmp_path) as numbers:
        assert [numbers.number(name) for name in ("deregistered", "removed", "kept")] == [2, 3, 4]
        numbers.drop("deregistered")
    async with started(tmp_path, "deregistered", "kept") as numbers:
        assert [numbers.number(name) for name in ("deregistered", "removed", "kept")] == [5, 6, 4]


async def test_instance_that_fills_its_record_is_published_without_a_number():
    pair, spare = Pair(), len(encode_body(ServiceRecord("web", "web", ("x" * 1000,)))) - 1000
    tags = ("x" * (RECORD_BYTES_MAX - spare),)
    publisher = LocalPublisher(pair.writer)
    publisher.put(ServiceRecord("web", "web", tags, create_index=2))
    assert [*pair.writer.replica.records("writer").values()] == [ServiceRecord("web", "web", tags)]
    assert publisher.failed == {}
    await pair.close()
