"""The Python client with real agents, including agent restarts and the example programs."""

import asyncio
import signal
import sys
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from urllib.request import Request

import pytest

from svcmesh.client import (
    AsyncClient,
    Client,
    ClientConfig,
    NoInstanceError,
    Registration,
    WatchConfig,
)
from svcmesh.testing import dev_agent
from tests.interop.processes import (
    PATIENCE_S,
    Child,
    Svcmesh,
    fetch,
    killed_on_exit,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

EXAMPLES = Path(__file__).parents[2] / "examples" / "client"
CONFIG = ClientConfig(watch=WatchConfig(retry_s_max=0.5))


def test_service_is_discovered_through_another_agent_and_load_balanced(tmp_path: Path) -> None:
    first = Svcmesh("n1", "127.0.45.2", tmp_path)
    second = Svcmesh("n2", "127.0.45.3", tmp_path, "-retry-join", first.address)
    with (
        killed_on_exit(first, second),
        Client(f"{first.address}:8500") as at_first,
        Client(f"{second.address}:8500") as at_second,
    ):
        first.wait_until_up()
        second.wait_until_up()
        second.http(f"/v1/agent/join/{first.address}", method="PUT")
        with (
            at_second.picker("web") as picker,
            at_first.register(Registration("web", port=1, ttl_s=3.0)),
            at_second.register(Registration("web", port=2, ttl_s=3.0)),
        ):

            def picked() -> set[int]:
                # There are no instances until the agent has synced.
                with suppress(NoInstanceError):
                    return {picker.pick().port for _ in range(100)}
                return set()

            wait_until(lambda: picked() == {1, 2}, what="both are picked")
            # Wait longer than the TTL to check renewal, which may be late on a busy machine.
            time.sleep(3.5)
            wait_until(lambda: len(at_first.instances("web")) == 2, what="both are kept alive")
        watch = at_first.watch("web")
        while next(watch):
            continue
        assert at_first.services().keys() <= {"consul"}


@pytest.mark.parametrize("forgets", [False, True], ids=["keeps", "forgets"])
def test_registration_survives_an_agent_restart(tmp_path: Path, forgets: bool) -> None:
    address = "127.0.46.2"

    async def scenario() -> None:
        agent = Svcmesh("n1", address, tmp_path)
        with running(agent):
            async with (
                AsyncClient(f"{address}:8500", config=CONFIG) as client,
                client.register(Registration("web", port=1, ttl_s=3.0)),
                client.picker("web") as picker,
            ):
                agent.kill()
                while not picker.freshness.is_stale:  # noqa: ASYNC110  # no event to wait for
                    await asyncio.sleep(0.05)
                assert picker.pick().port == 1
                folder = tmp_path / "other" if forgets else tmp_path
                folder.mkdir(exist_ok=True)
                again = Svcmesh("n1", address, folder)
                with killed_on_exit(again):
                    await asyncio.to_thread(again.wait_until_up)
                    while picker.freshness.is_stale or not picker.instances:  # noqa: ASYNC110 -- polled
                        await asyncio.sleep(0.05)
                    assert again.http("/v1/agent/services")["web-1"]["Port"] == 1

    asyncio.run(asyncio.wait_for(scenario(), 3 * PATIENCE_S))


def test_client_starts_from_its_cache_while_the_agent_is_down(tmp_path: Path) -> None:
    address = "127.0.47.2"
    config = replace(CONFIG, cache_dir=tmp_path / "cache")
    agent = Svcmesh("n1", address, tmp_path)
    with running(agent):
        agent.register(Name="web", Port=7)
        with Client(f"{address}:8500", config=config) as client, client.picker("web"):
            wait_until(lambda: list((tmp_path / "cache").glob("*.json")), what="cache file")
        agent.kill()
    with Client(f"{address}:8500", config=config) as client, client.picker("web") as picker:
        assert picker.pick().port == 7
        assert picker.freshness.is_stale


def test_example_programs_register_call_and_deregister(tmp_path: Path) -> None:
    address = "127.0.48.2"
    agent = Svcmesh("n1", address, tmp_path)
    where = f"--agent={address}:8500"
    with running(agent):
        good = Child(
            [sys.executable, str(EXAMPLES / "service.py"), where, f"--host={address}"],
            tmp_path / "good.log",
        )
        bad = Child(
            [sys.executable, str(EXAMPLES / "service.py"), where, f"--host={address}", "--fail"],
            tmp_path / "bad.log",
        )
        with killed_on_exit(good, bad):
            wait_until(
                lambda: len(agent.http("/v1/health/service/hello?passing")) == 2,
                what="both are passing",
            )
            caller = Child(
                [sys.executable, str(EXAMPLES / "caller.py"), where, "--calls=4"],
                tmp_path / "caller.log",
            )
            with killed_on_exit(caller):
                assert caller.process.wait(timeout=PATIENCE_S) == 0
            assert caller.output().count("hello from port") == 4, caller.output()
            for child in (good, bad):
                child.process.send_signal(signal.SIGTERM)
                assert child.process.wait(timeout=PATIENCE_S) == 0, child.output()
        assert agent.http("/v1/agent/services") == {}


def test_deregistering_by_name_returns_false_and_logs_why(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "svcmesh.client")
    with dev_agent(timeout_s=PATIENCE_S) as agent, Client(agent.address) as client:
        with client.register(Registration("api", port=9000, keep_registered=True)):
            assert client.deregister("api") is False
        assert "no service with the ID 'api'" in caplog.text
        assert client.deregister("api-9000") is True
        assert client.instances("api") == ()


def test_restart_after_a_drain_does_not_inherit_passing_checks() -> None:
    with dev_agent(timeout_s=PATIENCE_S) as agent, Client(agent.address) as client:

        def pass_check(check_id: str) -> None:
            fetch(Request(f"{agent.address}/v1/agent/check/pass/{check_id}", method="PUT"))

        checks = [{"TTL": "1h"}, {"TTL": "1h", "CheckID": "ready"}]
        api = Registration("api", checks=checks, drain_s=0, keep_registered=True)
        check_ids = ["service:api:2", "ready"]
        for _ in range(3):
            with client.register(api):
                for check_id in check_ids:
                    assert not client.instances("api")
                    pass_check(check_id)
                with client.register(api):  # A further holder does not reset the checks.
                    assert client.instances("api")
            check_ids.reverse()
