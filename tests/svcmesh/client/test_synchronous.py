"""The blocking client, against a fake agent in a separate thread."""

import logging
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from svcmesh.client import (
    AgentUnreachableError,
    Client,
    ClientClosedError,
    ClientError,
    DeadlineExceededError,
    HealthStatus,
    LockLostError,
    Registration,
)
from tests.interop.processes import wait_until
from tests.support.patience import DEADLINE_S
from tests.svcmesh.client.fakes import EAGER, AgentThread


@pytest.fixture
def agent() -> Iterator[AgentThread]:
    threads = set(threading.enumerate())
    subject = AgentThread()
    yield subject
    subject.stop()
    subject.end()
    assert set(threading.enumerate()) == threads, "a thread was left behind"


@pytest.fixture
def client(agent: AgentThread) -> Iterator[Client]:
    with Client(agent.fake.address, config=EAGER) as subject:
        yield subject


def test_service_is_registered_discovered_and_deregistered(
    agent: AgentThread, client: Client
) -> None:
    with client.register(Registration("web", port=80)) as registration:
        assert registration.is_registered
        registration.set_status(HealthStatus.CRITICAL, "out of order")
        wait_until(lambda: client.instances("web") == (), what="the instance is excluded")
        registration.set_status(HealthStatus.PASSING)
        wait_until(lambda: len(client.instances("web")) == 1, what="the instance is included again")
        assert client.services() == {"web": ()}
    assert agent.fake.services == {}


@pytest.mark.parametrize(
    ("error", "crash"),
    [
        (ValueError("password=hunter2"), "the process raised ValueError"),
        (SystemExit(3), "the process exited with an error"),
        (SystemExit(0), None),
        (KeyboardInterrupt(), None),
    ],
)
def test_error_in_the_block_is_reported_as_a_crash(agent, client, error, crash) -> None:
    with pytest.raises(type(error)), client.register(Registration("web", port=80)):
        raise error
    assert (agent.fake.services, agent.fake.crash) == ({}, crash)


class HaltServer(BaseException):
    """The exception with which gunicorn's master process stops after a failure."""

    exit_status = 3


@pytest.mark.parametrize(
    ("handled", "crash"), [(HaltServer, "the process exited with an error"), (StopIteration, None)]
)
def test_close_in_the_exit_hook_of_gunicorn_reports_a_crash(agent, client, handled, crash) -> None:
    stack = ExitStack()
    stack.enter_context(client.register(Registration("web", port=80)))
    try:
        raise handled
    except handled:
        stack.close()
    assert (agent.fake.services, agent.fake.crash) == ({}, crash)


def test_a_prepared_query_is_executed(agent: AgentThread, client: Client) -> None:
    with client.register(Registration("web", port=80)):
        outcome = client.execute("web")
    assert [found.service for found in outcome.instances] == ["web"]
    assert outcome.datacenter == "dc1"


def test_a_watch_is_an_iterator(agent: AgentThread, client: Client) -> None:
    watch = client.watch("web")
    assert next(watch) == ()
    with pytest.raises(DeadlineExceededError):
        watch.next(timeout_s=0.02)
    agent.put("web-1")
    assert [one.id for one in watch.next(timeout_s=DEADLINE_S)] == ["web-1"]


def test_picker_keeps_serving_while_the_agent_is_down(agent: AgentThread, client: Client) -> None:
    agent.put("web-1")
    with client.picker("web") as picker:
        agent.stop()
        wait_until(lambda: picker.freshness.is_stale, what="the picker is stale")
        with picker.use() as endpoint:
            assert endpoint.id == "web-1"
        agent.start()
        wait_until(lambda: not picker.freshness.is_stale, what="the picker is up to date")


def test_threads_share_a_client(agent: AgentThread, client: Client) -> None:
    agent.put("web-1")
    counts: list[int] = []

    def work() -> None:
        counts.extend(len(client.instances("web")) for _ in range(20))

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert counts == [1] * 160


def test_close_stops_watches_in_other_threads(agent: AgentThread, client: Client) -> None:
    seen = []

    def follow() -> None:
        seen.extend(client.watch("web"))

    thread = threading.Thread(target=follow)
    thread.start()
    wait_until(lambda: len(agent.fake.requests) == 2, what="the second request")
    client.close()
    thread.join(DEADLINE_S)
    assert not thread.is_alive()
    assert seen == [()]


def test_closed_client_raises_and_close_is_idempotent(client: Client) -> None:
    client.services()
    client.close()
    client.close()
    with pytest.raises(ClientClosedError):
        client.services()
    assert list(client.watch("web")) == []


def test_close_inside_a_registration_does_not_raise(agent: AgentThread, client: Client) -> None:
    with client.register(Registration("web")):
        client.close()


def test_without_an_agent_a_call_fails(agent: AgentThread, client: Client) -> None:
    agent.stop()
    with pytest.raises(AgentUnreachableError):
        client.services()
    agent.start()


def test_importing_the_client_imports_nothing_of_the_agent() -> None:
    check = (
        "import sys, svcmesh.client;"
        "print(*sorted(name for name in sys.modules if name.split('.')[0] in "
        "{'gossip', 'dnsserver', 'msgpack', 'cryptography', 'click', 'orjson', 'rich'} or "
        "name in {'svcmesh.agent.agent', 'svcmesh.api', 'svcmesh.catalog', 'svcmesh.config'}))"
    )
    found = subprocess.run(
        [sys.executable, "-c", check], capture_output=True, text=True, check=True,
        cwd=Path(__file__).parents[3],
    )  # fmt: skip
    assert found.stdout.strip() == ""


def test_a_lock_is_held_for_the_context_and_its_loss_is_raised(
    agent: AgentThread, client: Client
) -> None:
    with client.lock("k") as lock:
        token = lock.token
        assert lock.wait_lost(0.02) is False
        with pytest.raises(DeadlineExceededError), client.lock("k", wait_s=0.05):
            pass
    assert not lock.is_held

    async def end() -> None:
        agent.fake.end_session(*agent.fake.sessions)

    with pytest.raises(LockLostError), client.semaphore("s", 2) as place:  # noqa: PT012  # raised on leaving
        assert place.token > token
        agent.do(end)
        assert place.wait_lost(DEADLINE_S)
    assert agent.fake.sessions == {}


def test_leader_election_loop_of_the_manual_recovers_from_a_lost_lock(
    agent: AgentThread, client: Client
) -> None:
    page = (Path(__file__).parents[3] / "docs/integrate/python-client.md").read_text()
    names = {"ClientError": ClientError, "ClientClosedError": ClientClosedError}
    names |= {"logging": logging, "time": SimpleNamespace(sleep=lambda _: None)}
    exec(re.search(r"def run_for_leader.*?(?=```)", page, re.DOTALL)[0], names)
    events = []
    scheduler = SimpleNamespace(
        start=lambda fence: events.append(fence), stop=lambda: events.append("stop")
    )

    async def end_session() -> None:
        agent.fake.end_session(*agent.fake.sessions)

    thread = threading.Thread(target=names["run_for_leader"], args=(client, scheduler))
    thread.start()
    wait_until(lambda: events, what="the first term")
    agent.do(end_session)
    wait_until(lambda: len(events) == 3, what="the second term")
    client.close()
    thread.join(DEADLINE_S)
    assert not thread.is_alive()
    assert events[1::2] == ["stop", "stop"]
    assert events[0] < events[2]


def test_lost_lock_is_reported_while_an_error_with_an_exit_status_is_handled(agent, client) -> None:
    async def end_session() -> None:
        agent.fake.end_session(*agent.fake.sessions)

    stack = ExitStack()
    lock = stack.enter_context(client.lock("k"))
    agent.do(end_session)
    assert lock.wait_lost(DEADLINE_S)
    try:
        raise HaltServer
    except HaltServer:
        with pytest.raises(LockLostError):
            stack.close()
