"""The recipes of docs/discovery/rolling-deployments.md lose no request."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.interop.processes import Svcmesh, fetch, running, wait_until
from tests.interop.rollout import HOSTS, SERVERS, Host, roll_out

pytestmark = pytest.mark.interop


@pytest.mark.long
@pytest.mark.parametrize("server", SERVERS)
def test_no_request_fails_while_every_instance_is_replaced(server: str, tmp_path: Path) -> None:
    load = roll_out(server, tmp_path, rate=9)
    assert load.failures == {}
    assert [len(instances) for instances in load.reached.values()] == [4, 4, 4, 4]


@pytest.mark.parametrize("server", SERVERS)
def test_server_starts_before_its_agent(server: str, tmp_path: Path) -> None:
    host = Host(server, HOSTS[0], 1, tmp_path, drains=True)
    with ExitStack() as stack:
        host.start_server(stack)
        wait_until(lambda: fetch(f"http://{HOSTS[0]}:8000/health"), what="the server responds")
        passing = stack.enter_context(ThreadPoolExecutor()).submit(host.wait_until_passing)
        stack.enter_context(running(Svcmesh("host", HOSTS[0], tmp_path, "-server", "-bootstrap")))
        passing.result()
