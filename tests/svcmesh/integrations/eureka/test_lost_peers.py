"""The status of Eureka instances while the agent that serves them is alone."""

from asyncio import sleep

import pytest

from svcmesh.catalog.records import CheckRecord, ServiceRecord
from svcmesh.integrations.eureka.registry import CHANGES_S
from svcmesh.services.checks.maintenance import maintenance_id
from tests.support.virtual import in_virtual_time
from tests.svcmesh.integrations.eureka.cluster import RECORD, Cluster, failing
from tests.svcmesh.integrations.eureka.story import read

LOST, SIBLING = "10.0.0.8", "10.0.0.9"


def instance_at(address, name="web"):
    return ServiceRecord(RECORD.id, name, address=address, port=80)


def with_lost_peer():
    """Return a cluster in which the agent has lost `a`, which has an instance of `web`."""
    cluster = Cluster()
    cluster.put("a", instance_at(LOST))
    cluster.view.mark_lost("a", is_lost=True)
    cluster.set_alive("a", False)
    return cluster


async def statuses(cluster):
    return {
        one["ipAddr"]: one["status"] for one in (await read(cluster.registry)).instances.values()
    }


async def delta(cluster):
    return {one["ipAddr"]: one["status"] for one in (await read(cluster.registry)).changes}


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([], {LOST: "UP"}),
        ([instance_at(SIBLING)], {LOST: "DOWN", SIBLING: "UP"}),
        ([instance_at(SIBLING), failing("http")], {LOST: "UP", SIBLING: "DOWN"}),
        ([instance_at(SIBLING, "db")], {LOST: "UP", SIBLING: "UP"}),
    ],
    ids=["no sibling", "healthy sibling", "failing sibling", "another application"],
)
@in_virtual_time
async def test_lost_instance_is_up_only_if_its_application_has_no_other(records, expected):
    cluster = with_lost_peer()
    for record in records:
        cluster.put("b", record)
    assert await statuses(cluster) == expected


@pytest.mark.parametrize(
    ("check_id", "expected"), [("http", "DOWN"), (maintenance_id(RECORD.id), "OUT_OF_SERVICE")]
)
@in_virtual_time
async def test_lost_instance_that_was_out_of_service_stays_so(check_id, expected):
    cluster = with_lost_peer()
    cluster.put("a", failing(check_id))
    assert await statuses(cluster) == {LOST: expected}


@in_virtual_time
async def test_host_that_failed_before_the_agent_was_alone_stays_down():
    cluster = with_lost_peer()
    cluster.put("b", instance_at(SIBLING))
    cluster.set_alive("b", False)
    assert await statuses(cluster) == {LOST: "UP", SIBLING: "DOWN"}


@in_virtual_time
async def test_delta_includes_a_lost_instance_when_a_sibling_changes():
    cluster = with_lost_peer()
    passing = CheckRecord(id="http", name="check", status="passing", service_id=RECORD.id)
    for change, expected in [
        (lambda: None, {}),
        (lambda: cluster.put("b", instance_at(SIBLING)), {LOST: "DOWN", SIBLING: "UP"}),
        (lambda: cluster.put("b", failing("http")), {LOST: "UP", SIBLING: "DOWN"}),
        (lambda: cluster.put("b", passing), {LOST: "DOWN", SIBLING: "UP"}),
        (lambda: cluster.cancel("b"), {LOST: "UP", SIBLING: "DOWN"}),
        (lambda: cluster.put("b", instance_at(SIBLING, "db")), {SIBLING: "UP"}),
    ]:
        await sleep(CHANGES_S + 1)
        change()
        assert await delta(cluster) == expected


@in_virtual_time
async def test_delta_reports_a_dead_host_once_the_agent_has_peers_again():
    cluster = with_lost_peer()
    await sleep(CHANGES_S + 1)
    version = cluster.registry.version
    cluster.view.mark_lost("a", is_lost=False)
    assert await delta(cluster) == {LOST: "DOWN"}
    assert cluster.registry.version > version
