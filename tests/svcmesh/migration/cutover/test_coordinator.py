"""Reporting of unexpected errors during a cutover."""

import errno
import os
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.migration.cutover.coordinator import CutoverCoordinator
from svcmesh.migration.cutover.request import CutoverContext, CutoverRequest


def failing(error: Exception) -> Iterator[object]:
    """Stand in for the list of Consul servers, and raise `error` when iterated."""
    raise error
    yield


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)), "error on db-1: No space left"),
        (ValueError("our mistake"), "internal svcmesh error: see the log of db-1"),
    ],
)
async def test_failure_report_names_the_server_and_cause(error: Exception, message: str) -> None:
    consul = SimpleNamespace(servers=failing(error))
    config = SimpleNamespace(node_name="db-1", datacenter="dc1", consul=consul)
    server = SimpleNamespace(consensus=SimpleNamespace(is_leader=True))
    unused = cast("Any", None)
    agent = CutoverContext(
        lambda: cast("Any", config), cast("Any", server), *[unused] * 3, list, *[unused] * 5
    )
    coordinator = CutoverCoordinator(agent)
    report = coordinator.begin(CutoverRequest(token="operator"))
    await report.wait_for_update(0)
    assert message in report.failure
    await coordinator.close()
