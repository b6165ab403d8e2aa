"""Registrations that several holders share, in one process and across processes."""

import asyncio
import itertools
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from svcmesh.client import AgentUnreachableError, AsyncClient, HealthStatus, Registration, sharing
from svcmesh.client.sharing import LEAVING, Holder, HolderState
from svcmesh.net.api_connection import parse_address
from tests.support.patience import until
from tests.svcmesh.client.fakes import EAGER, FakeAgent, agent_and_client

WEB = Registration("web", port=80, ttl_s=1.0)
SLOW = Registration("web", port=80)
CHECK = "service:web-80"
PASSING = HolderState(HealthStatus.PASSING)

WORKER = """
import os, sys
from svcmesh.client import *
with Client(sys.argv[1]) as client, client.register(Registration("web", port=80)) as held:
    held.set_status("critical")
    print(flush=True)
    for line in sys.stdin:
        if line == "fork and stay\\n" and not os.fork():
            print(flush=True)
            sys.stdin.read()
            os._exit(0)
        if line == "fork and exit\\n":
            if not os.fork():
                sys.exit()
            assert os.wait()[1] == 0
            print(*client.services(), flush=True)
"""


@asynccontextmanager
async def worker(agent: FakeAgent) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a process that holds the registration with a critical status until its input ends."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", WORKER, agent.address, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    try:
        assert await process.stdout.readline() == b"\n"
        await until(lambda: agent.statuses[CHECK] == "critical")
        yield process
    finally:
        process.stdin.close()
        await process.communicate()


async def command(process: asyncio.subprocess.Process, line: str) -> bytes:
    process.stdin.write(f"{line}\n".encode())
    return await process.stdout.readline()


def heartbeats(agent: FakeAgent) -> int:
    return sum("/check/update/" in request for request in agent.requests)


async def test_unreachable_agent_is_an_error_only_for_the_first_holder() -> None:
    async with agent_and_client() as (agent, client):
        async with client.register(WEB):
            await agent.stop()
            async with client.register(WEB) as second:
                assert isinstance(second.failure, AgentUnreachableError)
                await agent.start()
                await until(lambda: second.is_registered)
            await agent.stop()
        with pytest.raises(AgentUnreachableError):
            await client.register(WEB).__aenter__()


async def test_service_has_the_worst_status_and_stays_until_the_last_process_leaves() -> None:
    async with agent_and_client() as (agent, client):
        async with client.register(WEB):
            async with worker(agent):
                before = heartbeats(agent)
                await until(lambda: heartbeats(agent) > before + 1)
                assert agent.statuses[CHECK] == "critical"
            assert agent.statuses[CHECK] == "passing"
            assert not any("deregister" in request for request in agent.requests)
        assert agent.services == {}


@pytest.mark.slow
async def test_killed_process_counts_as_gone_even_if_its_child_lives() -> None:
    async with agent_and_client() as (agent, client), worker(agent) as process:
        async with client.register(WEB):
            await command(process, "fork and stay")
            process.kill()
            await until(lambda: agent.statuses[CHECK] == "passing")
        assert agent.services == {}


@pytest.mark.slow
async def test_forked_child_that_exits_leaves_the_parent_undisturbed() -> None:
    async with agent_and_client() as (agent, _):
        async with worker(agent) as process:
            assert await command(process, "fork and exit") == b"web\n"
        assert agent.services == {}


async def test_holders_that_leave_at_once_deregister_the_service() -> None:
    async with agent_and_client() as (agent, client):
        holders = [await client.register(WEB).__aenter__() for _ in range(4)]
        await asyncio.gather(*(holder.__aexit__() for holder in holders))
        assert agent.services == {}


async def test_new_holder_waits_for_a_deregistration_in_progress() -> None:
    async with agent_and_client() as (agent, client), AsyncExitStack() as stack:
        first = await client.register(SLOW).__aenter__()
        agent.deregistrations.clear()
        leaving = asyncio.create_task(first.__aexit__())
        await until(lambda: "deregister" in agent.requests[-1])
        joining = asyncio.create_task(stack.enter_async_context(client.register(SLOW)))
        await asyncio.wait([joining], timeout=0.1)
        agent.deregistrations.set()
        await asyncio.gather(leaving, joining)
        assert "web-80" in agent.services


async def test_leaving_holder_withdraws_its_status() -> None:
    async with agent_and_client() as (agent, client), client.register(SLOW):
        async with client.register(SLOW) as second:
            await second.set_status("warning")
            await until(lambda: agent.statuses[CHECK] == "warning")
        assert agent.statuses[CHECK] == "passing"


async def test_restarted_agent_gets_the_worst_status_from_any_holder() -> None:
    async with (
        agent_and_client() as (agent, client),
        client.register(WEB),
        client.register(SLOW) as second,
    ):
        await second.set_status("warning")
        await until(lambda: agent.statuses[CHECK] == "warning")
        agent.forget()
        await until(lambda: agent.services)
        assert agent.services["web-80"]["Checks"][0]["Status"] == "warning"


async def test_holder_whose_client_was_closed_does_not_count() -> None:
    async with agent_and_client() as (agent, client):
        other = AsyncClient(agent.address, config=EAGER)
        async with other.register(WEB) as abandoned:
            await other.close()
            await until(lambda: not abandoned._holder._descriptor)
            async with client.register(WEB):
                pass
            assert agent.services == {}


@pytest.fixture
def parent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(sharing, "PARENT_DIRECTORIES", ())
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return tmp_path


@pytest.mark.parametrize(
    ("address", "service_id", "is_shared"),
    [("localhost:1", "a", True), ("127.0.0.1:2", "a", False), ("127.0.0.1:1", "b", False)],
)
def test_holders_share_only_with_the_same_agent_and_id(
    parent: Path, address: str, service_id: str, is_shared: bool
) -> None:
    one, two = Holder(parse_address("127.0.0.1:1"), "a"), Holder(parse_address(address), service_id)
    one.publish(PASSING)
    two.publish(LEAVING)
    assert one.others() == ([LEAVING] if is_shared else [])
    one.close()
    two.close()
    assert list(parent.glob("*/*")) == []


def test_deleted_file_is_restored_and_abandoned_files_are_deleted(parent: Path) -> None:
    holder = Holder(parse_address("127.0.0.1:1"), "a")
    holder.publish(PASSING)
    (file,) = parent.glob("*/*")
    file.unlink()
    file.with_name("abandoned").write_text("p")
    holder.publish(PASSING)
    assert list(parent.glob("*/*")) == [file]
    holder.close()


async def test_directory_that_others_can_write_to_is_not_used(
    parent: Path, caplog: pytest.LogCaptureFixture
) -> None:
    directory = parent / f"svcmesh-registrations-{os.geteuid()}"
    directory.mkdir()
    directory.chmod(0o777)
    async with agent_and_client() as (agent, client):
        async with client.register(WEB):
            assert list(directory.iterdir()) == []
        assert agent.services == {}
    assert caplog.text.count("cannot share the registration") == 1


@pytest.mark.slow
def test_client_imports_without_posix_modules() -> None:
    program = (
        "import aiohttp, sys; sys.modules.update(dict.fromkeys(['fcntl', 'pwd', 'resource']));"
        "import svcmesh.client, svcmesh.testing"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_holders_share_on_a_kernel_without_stable_namespace_numbers(parent: Path) -> None:
    numbers = (SimpleNamespace(st_ino=number) for number in itertools.count(1))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "stat", lambda _: next(numbers))
        one, two = (Holder(parse_address("127.0.0.1:1"), "a") for _ in range(2))
    two.publish(PASSING)
    assert one.others() == [PASSING]
    two.close()


@pytest.mark.parametrize(("address", "is_shared"), [("localhost:8500", False), ("a:8500", True)])
def test_loopback_address_is_another_agent_in_another_network_namespace(address, is_shared):
    def identity(namespace):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "stat", lambda _: SimpleNamespace(st_ino=namespace))
            return sharing._agent_identity(parse_address(address))

    assert identity(1) == identity(1)
    assert (identity(1) == identity(2)) == is_shared
