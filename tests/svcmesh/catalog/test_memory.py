"""The memory that the catalog retains for deleted services."""

import pytest

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.history import change_log, departures
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica import bodies
from svcmesh.catalog.replica.bodies import decode_body_untrusted, encode_body
from tests.support.memory import retained_bytes

NODE = LocalNode("n1", "a" * 8, "dc1", epoch=1, index_start=1, expects_peers=False)


@pytest.mark.slow
async def test_deleted_service_with_a_check_retains_under_200_bytes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # A short change history, so that the warm-up fills it.
    monkeypatch.setattr(change_log, "CHANGES_MAX", 20)
    monkeypatch.setattr(change_log, "SPARE", 2)
    monkeypatch.setattr(departures, "NAMES_MAX", 20)
    # Sharing strings uses a cache that the warm-up is too short to fill.
    monkeypatch.setattr(bodies, "shared_text", str)
    catalog = Catalog(NODE, send=lambda *_: None, raise_epoch=lambda _: None)
    catalog.put_own(NodeRecord("n1", "10.0.0.1", "dc1"))
    await catalog.close()

    def run_job(number: int) -> None:
        name, check_id = f"job-{number}", f"service:job-{number}"
        catalog.put_own(ServiceRecord(name, name))
        catalog.put_own(CheckRecord(id=check_id, name="ttl", status="passing", service_id=name))
        assert catalog.view.service(name)
        catalog.delete_own(Kind.SERVICE, name)
        catalog.delete_own(Kind.CHECK, check_id)

    assert retained_bytes(run_job, warm_up=600, count=1400) < 200


@pytest.mark.slow
def test_strings_of_discarded_records_are_freed() -> None:
    def decode(number: int) -> None:
        name = f"job-{number:0200}"
        assert decode_body_untrusted(Kind.SERVICE, name, encode_body(ServiceRecord(name, name)))

    assert retained_bytes(decode, warm_up=10_000, count=20_000) < 150
