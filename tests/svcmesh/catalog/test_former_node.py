"""An agent deletes the external records that were registered for its node."""

import asyncio

import pytest

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import Body, CheckRecord, NodeRecord, ServiceRecord
from tests.support.patience import until
from tests.support.virtual import in_virtual_time

LOCAL_ID = "aaaaaaaa-0000-4000-8000-000000000000"
BODIES: tuple[Body, ...] = (
    NodeRecord("Host-9", "10.0.0.9", "dc1"),
    ServiceRecord("api-1", "api"),
    CheckRecord("api-check", "api", "passing", service_id="api-1"),
    CheckRecord("disk", "disk", "passing"),
)


def remaining_external_nodes(*written: tuple[str, Body]) -> set[str]:
    """Write external records, and return the nodes that the agent `host-9` does not delete."""

    async def scenario() -> set[str]:
        node = LocalNode("host-9", LOCAL_ID, "dc1", epoch=1, index_start=1, expects_peers=False)
        catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
        try:
            catalog.start()
            catalog.put_external("other", NodeRecord("other", "10.0.0.8", "dc1"))
            for name, body in written:
                catalog.put_external(name, body)
            count = len(dict(catalog.external_records()))
            await until(lambda: len(dict(catalog.external_records())) == count - len(written))
            return {key.node for key, _ in catalog.external_records()}
        finally:
            await catalog.close()

    return asyncio.run(scenario())


def test_external_node_with_the_local_name_is_deleted_with_its_records() -> None:
    assert remaining_external_nodes(*(("Host-9", body) for body in BODIES)) == {"other"}


def test_replacing_an_external_node_logs_a_warning_with_its_services(caplog):
    remaining_external_nodes(*(("Host-9", body) for body in BODIES))
    (warning,) = [one.getMessage() for one in caplog.records if one.levelname == "WARNING"]
    assert warning.endswith("removed_services=[api-1]")


@pytest.mark.parametrize("name", ["host-9", "host-9.example.com"])
def test_external_node_with_the_local_id_is_deleted(name: str) -> None:
    assert remaining_external_nodes((name, NodeRecord(name, "10.0.0.9", "dc1", id=LOCAL_ID))) == {
        "other"
    }


@pytest.mark.parametrize(
    ("name", "body"),
    [("host-9", BODIES[1]), ("alias", NodeRecord("alias", "10.0.0.9", "dc1", id=LOCAL_ID))],
)
@in_virtual_time
async def test_record_that_is_written_long_after_the_sync_is_deleted(name: str, body: Body) -> None:
    node = LocalNode("HOST-9", LOCAL_ID, "dc1", epoch=1, index_start=1, expects_peers=False)
    catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    catalog.start()
    await asyncio.sleep(10)
    catalog.put_all_external([("other", BODIES[1]), (name, body)])
    await asyncio.sleep(0)
    assert [key.node for key, _ in catalog.external_records()] == ["other"]
