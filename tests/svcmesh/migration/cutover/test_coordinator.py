"""How a move ends that its server cannot go on with."""

import errno
import os
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.migration.cutover.coordinator import CutoverCoordinator
from svcmesh.migration.cutover.request import CutoverContext, CutoverRequest


def failing(error: Exception) -> Iterator[object]:
    """Consul's servers, as who copies from them fails."""
    raise error
    yield


@pytest.mark.parametrize(
    ("error", "said"),
    [
        (OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)), "db-1 cannot do it: No space left"),
        (ValueError("our mistake"), "fault of svcmesh's: the log of db-1 has it"),
    ],
)
async def test_who_moves_the_store_hears_which_server_fails_and_why(
    error: Exception, said: str
) -> None:
    consul = SimpleNamespace(servers=failing(error))
    config = SimpleNamespace(node_name="db-1", datacenter="dc1", consul=consul)
    server = SimpleNamespace(consensus=SimpleNamespace(is_leader=True))
    unused = cast("Any", None)
    agent = CutoverContext(
        lambda: cast("Any", config), cast("Any", server), *[unused] * 3, list, *[unused] * 4
    )
    mover = CutoverCoordinator(agent)
    report = mover.begin(CutoverRequest(token="operator"))
    await report.wait_for_news(0)
    assert said in report.failure
    await mover.close()
