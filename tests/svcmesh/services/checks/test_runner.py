"""The driver of the checks: pauses of the process, errors in probes, and cancellation."""

import asyncio
import gc
from random import Random
from weakref import WeakSet

import pytest

from svcmesh.services.checks import runner
from svcmesh.services.checks.runner import CheckEvent, CheckRunner
from svcmesh.services.checks.table import CheckConfig, ServiceExpired
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.probes.tcp import TcpProbe
from tests.support import virtual
from tests.support.builders import new_check_table
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING, check, ttl_check


class Agent:
    """A check runner on a virtual clock."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.table = new_check_table(CheckConfig(), rng=Random(7))
        self.facts: list[CheckEvent] = []
        self.runner = CheckRunner(self.table, on_fact=self.facts.append, dialer=Dialer())

    def pause(self, seconds: float) -> None:
        assert isinstance(self.loop, virtual.VirtualLoop)
        self.loop.skip(seconds)

    @property
    def has_deregistered(self) -> bool:
        return any(isinstance(fact, ServiceExpired) for fact in self.facts)


def test_pause_extends_a_ttl_even_if_it_ends_before_the_deadline() -> None:
    async def scenario() -> None:
        agent = Agent()
        agent.runner.apply_effects(
            agent.table.put(ttl_check(30.0, status=PASSING), now=agent.loop.time())
        )
        agent.pause(29.0)
        await asyncio.sleep(25.0)
        assert agent.table["c"].status is PASSING
        await asyncio.sleep(6.0)
        assert agent.table["c"].status is CRITICAL
        await agent.runner.close()

    virtual.run(scenario())


def test_pause_delays_deregistration_of_a_critical_service() -> None:
    async def scenario() -> None:
        agent = Agent()
        definition = ttl_check(service_id="web", deregister_after_s=60.0)
        agent.runner.apply_effects(agent.table.put(definition, now=agent.loop.time()))
        agent.pause(59.0)
        await asyncio.sleep(55.0)
        assert not agent.has_deregistered
        await asyncio.sleep(6.0)
        assert agent.has_deregistered
        await agent.runner.close()

    virtual.run(scenario())


def test_probe_that_times_out_during_a_pause_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        agent = Agent()
        pauses = [20.0]

        async def probe(*_: object) -> ProbeResult:
            if pauses:
                agent.pause(pauses.pop())
            await asyncio.sleep(0.5)
            return ProbeResult(PASSING, "ok")

        monkeypatch.setattr(TcpProbe, "probe", probe)
        definition = check(interval_s=3600.0, status=PASSING)
        agent.runner.apply_effects(agent.table.put(definition, now=agent.loop.time()))
        await asyncio.sleep(30.0)
        assert (agent.table["c"].status, agent.table["c"].output) == (PASSING, "ok")
        await agent.runner.close()

    virtual.run(scenario())


@pytest.mark.parametrize("status", [PASSING, CRITICAL])
def test_check_whose_module_was_deleted_keeps_its_status(monkeypatch, status):
    async def probe(*_):
        raise ModuleNotFoundError

    async def scenario():
        agent = Agent()
        agent.runner.apply_effects(agent.table.put(check(status=status), now=agent.loop.time()))
        await asyncio.sleep(600)
        assert agent.table["c"].status is status
        assert agent.table["c"].output.endswith("restart the agent")
        await agent.runner.close()

    monkeypatch.setattr(TcpProbe, "probe", probe)
    virtual.run(scenario())


@pytest.mark.parametrize(
    ("paused_s", "duration_s", "status", "runs"),
    [(2, 60, CRITICAL, 2), (0.5, 60, CRITICAL, 1), (2, 1, CRITICAL, 1), (2, 1, PASSING, 1)],
)
@virtual.in_virtual_time
async def test_only_a_timeout_after_a_long_pause_repeats_a_probe(
    monkeypatch, paused_s, duration_s, status, runs
):
    agent, started = Agent(), []

    async def probe(*_):
        started.append(agent.loop.time())
        agent.pause(paused_s)
        await asyncio.sleep(duration_s)
        return ProbeResult(status, "")

    monkeypatch.setattr(TcpProbe, "probe", probe)
    agent.runner.apply_effects(agent.table.put(check(interval_s=3600.0, timeout_s=5.0), now=0))
    await asyncio.sleep(20)
    assert (len(started), agent.table["c"].last_result) == (runs, status)


@virtual.in_virtual_time
async def test_bug_in_a_probe_makes_the_check_critical_and_does_not_stop_it(monkeypatch):
    monkeypatch.setattr(TcpProbe, "probe", lambda *_: 1 / 0)
    agent = Agent()
    agent.runner.apply_effects(agent.table.put(check(status=PASSING), now=0))
    await asyncio.sleep(20)
    assert (agent.table["c"].status, agent.table.probes_started) == (CRITICAL, 2)


@virtual.in_virtual_time
async def test_probe_of_a_removed_check_is_canceled_and_finished_ones_are_released(monkeypatch):
    agent, tasks = Agent(), WeakSet()

    async def probe(*_):
        tasks.add(asyncio.current_task())
        return await asyncio.sleep(0.5, ProbeResult(PASSING, ""))

    monkeypatch.setattr(TcpProbe, "probe", probe)
    for check_id in ("removed", "kept"):
        agent.runner.apply_effects(agent.table.put(check(check_id, interval_s=3600.0), now=0))
    await asyncio.sleep(0.1)
    agent.runner.apply_effects(agent.table.remove("removed"))
    assert sum(task.cancelling() for task in tasks) == 1
    await asyncio.sleep(1)
    gc.collect()
    assert not tasks


@pytest.mark.parametrize(("files_max", "probes_max"), [(64, 16), (1024, 128), (2**20, 4096)])
def test_probes_use_an_eighth_of_the_open_file_limit(monkeypatch, files_max, probes_max):
    monkeypatch.setattr(runner, "descriptor_limit", lambda: files_max)
    assert runner.concurrent_probes_max() == probes_max
