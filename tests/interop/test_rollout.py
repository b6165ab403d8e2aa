"""The recipes of docs/rolling-deployments.md lose no request."""

from pathlib import Path

import pytest

from tests.interop.rollout import SERVERS, roll_out

pytestmark = pytest.mark.interop


@pytest.mark.parametrize("server", SERVERS)
def test_no_request_fails_while_every_instance_is_replaced(server: str, tmp_path: Path) -> None:
    load = roll_out(server, tmp_path, rate=9)
    assert load.failures == {}
    assert [len(instances) for instances in load.reached.values()] == [4, 4, 4, 4]
