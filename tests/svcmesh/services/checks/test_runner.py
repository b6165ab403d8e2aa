"""A pause of the agent's process does not count against its checks."""

import asyncio
from random import Random

import pytest

from svcmesh.services.checks.runner import CheckEvent, CheckRunner
from svcmesh.services.checks.table import CheckConfig, ServiceExpired
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.probes.tcp import TcpProbe
from tests import virtual
from tests.builders import new_check_table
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
