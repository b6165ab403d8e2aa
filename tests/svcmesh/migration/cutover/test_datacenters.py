"""The checks of a cutover in a primary or secondary datacenter."""

from unittest.mock import AsyncMock

import pytest

from svcmesh.migration.cutover.consul import ConsulError, ReadResult
from svcmesh.migration.cutover.datacenters import primary_notice, secondary_notice, wrong_primary
from svcmesh.migration.cutover.survey import AgentReport

NO_PATH = ConsulError("No path to datacenter")


def answering(result: object) -> AsyncMock:
    outcome = result if isinstance(result, Exception) else ReadResult(result, 1)
    return AsyncMock(get=AsyncMock(side_effect=[outcome]))


@pytest.mark.parametrize(
    ("leader", "not_migrated", "expected"),
    [
        ("10.0.0.1:8300", [], "Warning: the primary datacenter dc1 still runs Consul"),
        (NO_PATH, ["dc1"], "Warning: the primary datacenter dc1 still runs Consul"),
        (NO_PATH, [], "No Consul leader responds in dc1, so it is migrated or unreachable"),
    ],
)
async def test_secondary_warns_if_its_primary_still_runs_consul(
    leader: object, not_migrated: list[str], expected: str
) -> None:
    notice = await secondary_notice(answering(leader), "dc1", not_migrated=not_migrated)
    assert notice.startswith(expected)


async def test_primary_warns_only_if_it_is_federated() -> None:
    assert await primary_notice(answering(["dc1"]), "dc1") is None
    assert "federated with dc2." in str(await primary_notice(answering(["dc1", "dc2"]), "dc1"))


def test_servers_need_the_primary_datacenter_of_the_consul_servers() -> None:
    reports = {
        node: AgentReport(node != "client", frozenset(), (), primary)
        for node, primary in {"s1": "dc1", "s2": "dc2", "client": "dc2"}.items()
    }
    (risk,) = wrong_primary(reports, "dc1")
    assert risk.endswith('set primary_datacenter = "dc1" on s2')
