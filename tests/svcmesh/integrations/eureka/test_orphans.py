"""The status of Eureka instances whose agent has failed."""

from asyncio import sleep

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import NodeUnbound
from svcmesh.integrations.eureka.instances import definition, lease_id
from svcmesh.services.checks.maintenance import maintenance_id
from tests.support.virtual import in_virtual_time
from tests.svcmesh.integrations.eureka.cluster import INSTANCE, LEASE_S, RECORD, Cluster, failing
from tests.svcmesh.integrations.eureka.story import read, status


@in_virtual_time
async def test_orphan_keeps_its_status_for_one_lease_and_then_appears_in_the_delta():
    cluster = Cluster()
    cluster.register("a")
    await sleep(LEASE_S)
    cluster.set_alive("a", False)
    await sleep(LEASE_S - 1)
    cluster.register("a")  # A late record does not extend the lease.
    before = await read(cluster.registry)
    assert await status(cluster.registry) == "UP"
    await sleep(2)
    after = await read(cluster.registry)
    assert [one["status"] for one in after.changes] == ["DOWN"]
    assert after.version > before.version


@in_virtual_time
async def test_expiry_is_a_change_even_long_after_the_failure():
    cluster = Cluster()
    cluster.register("a")
    cluster.set_alive("a", False)
    await sleep(LEASE_S + 1)
    assert [one["status"] for one in (await read(cluster.registry)).changes] == ["DOWN"]


@pytest.mark.parametrize(
    ("record", "expected"),
    [
        (definition("WEB", replace(INSTANCE, address="10.0.0.2")).record, "DOWN"),
        (definition("WEB", replace(INSTANCE, address="2001:db8:0::2")).record, "DOWN"),
        (definition("WEB", replace(INSTANCE, address="127.0.0.1")).record, "DOWN"),
        (ServiceRecord(RECORD.id, "web", address="10.0.0.1"), "DOWN"),
        (failing(lease_id(("WEB", "i1"))), "DOWN"),
        (failing(maintenance_id(RECORD.id)), "OUT_OF_SERVICE"),
    ],
    ids=["own address", "second address", "loopback", "ordinary", "lease ended", "maintenance"],
)
@in_virtual_time
async def test_failure_of_the_agent_makes_no_other_instance_up(record, expected):
    cluster = Cluster()
    cluster.register("a")
    cluster.put("a", record)
    cluster.set_alive("a", False)
    assert await status(cluster.registry) == expected


@pytest.mark.parametrize("dirty_ms", [4, 6])
@in_virtual_time
async def test_registration_at_another_agent_replaces_the_orphan_permanently(dirty_ms):
    cluster = Cluster()
    cluster.register("a")
    cluster.set_alive("a", False)
    cluster.register("b", dirty_ms=dirty_ms, metadata={"at": "b"})
    (shown,) = (await read(cluster.registry)).instances.values()
    assert shown["metadata"] == {"at": "b"}
    cluster.cancel("b")
    assert await status(cluster.registry) == "DOWN"


@in_virtual_time
async def test_registration_that_was_replaced_before_the_failure_is_no_orphan():
    cluster = Cluster()
    cluster.register("a")
    cluster.register("b", dirty_ms=6)
    cluster.cancel("b")
    cluster.set_alive("a", False)
    assert await status(cluster.registry) == "DOWN"


@in_virtual_time
async def test_outdated_registration_does_not_displace_the_latest():
    cluster = Cluster()
    cluster.register("a")
    cluster.register("b", dirty_ms=4)
    cluster.cancel("b")
    cluster.set_alive("a", False)
    assert await status(cluster.registry) == "UP"


@in_virtual_time
async def test_failure_at_an_unknown_time_gives_no_lease():
    cluster = Cluster()
    cluster.set_alive("a", False)
    cluster.register("a")
    assert await status(cluster.registry) == "DOWN"


@in_virtual_time
async def test_agent_that_returns_gets_a_whole_lease_at_its_next_failure():
    cluster = Cluster()
    cluster.register("a")
    for _ in range(2):
        cluster.set_alive("a", False)
        await sleep(LEASE_S - 1)
        assert await status(cluster.registry) == "UP"
        cluster.set_alive("a", True)


@in_virtual_time
async def test_leave_removes_an_orphan_at_once():
    cluster = Cluster()
    cluster.register("a")
    cluster.set_alive("a", False)
    cluster.view.apply(NodeUnbound(NodeId("a")))
    found = await read(cluster.registry)
    assert (found.instances, [one["actionType"] for one in found.changes]) == ({}, ["DELETED"])
    await sleep(LEASE_S + 1)
    assert cluster.registry.version == found.version


@in_virtual_time
async def test_only_an_agent_that_can_change_an_instance_is_named_for_it():
    cluster = Cluster()
    cluster.put("a", ServiceRecord("web-1", "web", address="10.0.0.1", port=80))
    (ordinary,) = (await read(cluster.registry)).instances
    cluster.register("b")
    assert [*map(cluster.registry.other_node_of, (ordinary, ("WEB", "i1")))] == ["", "b"]
