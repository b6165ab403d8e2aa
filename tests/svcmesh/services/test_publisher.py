"""In a full catalog, an instance is never published without a check that applies to it."""

import pytest

from svcmesh.catalog.records import CheckRecord, Kind, ServiceRecord
from svcmesh.catalog.replica.errors import CatalogFullError, RecordTooLargeError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.services.persistence import PersistedState
from svcmesh.services.publisher import LocalPublisher
from tests.svcmesh.services.world import Published, local_state, service, ttl


class TwoRecords(Published):
    def put_own(self, body):
        if body.id == "huge":
            raise RecordTooLargeError(2, 1)
        if len({*self.ports, *self.statuses, body.id}) > 2:
            raise CatalogFullError(2)
        super().put_own(body)

    def delete_own(self, kind, record_id, *, crash=""):
        (self.ports if kind is Kind.SERVICE else self.statuses).pop(record_id, None)


@pytest.mark.parametrize(("service_id", "remaining"), [("", "old"), ("old", "new")])
async def test_maintenance_takes_the_place_of_a_service_while_it_lasts(service_id, remaining):
    local = local_state(DataDir(None), catalog := TwoRecords())
    local.load(PersistedState([service("old", 1), service("new", 2)]), [])
    await local.set_maintenance(service_id, "repairs")
    assert ([*catalog.ports], [*catalog.statuses.values()]) == ([remaining], ["critical"])
    assert len(local.running.failures) == 1
    await local.set_maintenance(service_id, None)
    assert ({*catalog.ports}, local.running.failures) == ({"old", "new"}, {})
    await local.close()


async def test_room_goes_to_a_waiting_check_before_its_service():
    local = local_state(DataDir(None), catalog := TwoRecords())
    local.load(PersistedState([service(name, 1) for name in ("a", "b", "gone", "web")]), [])
    await local.register_check(ttl("alive", "web"))
    await local.deregister_service("gone")
    await local.deregister_service("a")
    assert ([*catalog.ports], [*catalog.statuses]) == (["b"], ["alive"])
    await local.deregister_service("b")
    assert [*catalog.ports] == ["web"]
    await local.close()


async def test_room_that_another_writer_frees_goes_to_a_waiting_check(caplog):
    publisher = LocalPublisher(catalog := TwoRecords())
    catalog.ports = {"pod-1": 1, "pod-2": 2}
    publisher.put(CheckRecord("alive", "alive", "critical", service_id="web"))
    del catalog.ports["pod-1"]
    publisher.put(ServiceRecord("web", "web"))
    assert ([*catalog.ports], [*catalog.statuses]) == (["pod-2"], ["alive"])
    assert "cannot publish service web" in caplog.text


async def test_node_check_replaces_a_published_service_and_not_a_later_record():
    publisher = LocalPublisher(catalog := TwoRecords())
    publisher.put(ServiceRecord("web", "web"))
    publisher.put(ServiceRecord("huge", "huge"))
    for name in ("first", "second"):
        publisher.put(CheckRecord(name, name, "critical"))
    assert (catalog.ports, [*catalog.statuses]) == ({}, ["first", "second"])
    assert {name for _, name in publisher.failed} == {"web", "huge"}
