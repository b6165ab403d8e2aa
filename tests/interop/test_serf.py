"""Gossip pools that mix svcmesh agents and real `serf agent` processes.

Six pools run in parallel for half a minute, on separate addresses. They cover no encryption, a
16-byte key and a 32-byte key, each with Serf joining svcmesh and with svcmesh joining Serf.
"""

import base64
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.interop.processes import Serf, Svcmesh, require_program, running, wait_until

pytestmark = [pytest.mark.interop, pytest.mark.slow]

KEYS = {"plain": None, "16-byte-key": bytes(range(16)), "32-byte-key": bytes(range(32))}
JOINERS = ("serf-joins-us", "we-join-serf")
POOLS = [(kind, joiner) for kind in KEYS for joiner in JOINERS]
WATCHED_S = 35
"""How long each pool is observed. It exceeds the push/pull interval of both implementations."""


@dataclass
class PoolResult:
    """Observations of a pool with two svcmesh agents (m1, m2) and two Serf agents (s1, s2)."""

    not_alive: list[str] = field(default_factory=list)
    """Member lists from the observation period in which not every member was alive."""
    rounds: int = 0
    learned_by_gossip: bool = False
    """True if s1 learned of the failure by gossip, before its own suspicion timer expired."""
    statuses: dict[str, dict[str, str]] = field(default_factory=dict)
    """The final status of each member, as seen by each surviving agent."""


def watch_pool(number: int, kind: str, joiner: str, folder: Path) -> PoolResult:
    folder.mkdir()
    key = KEYS[kind]
    flags = [] if key is None else [f"-encrypt={base64.b64encode(key).decode()}"]
    at = [f"127.0.{10 + number}.{host}" for host in range(1, 5)]
    agents = [Svcmesh(f"m{n + 1}", at[n], folder, *flags) for n in range(2)]
    serfs = [Serf(f"s{n + 1}", at[2 + n], folder, *flags) for n in range(2)]
    everyone: list[Svcmesh | Serf] = [*agents, *serfs]
    result = PoolResult()
    with running(*everyone):
        agents[1].http(f"/v1/agent/join/{at[0]}", method="PUT")
        if joiner == "serf-joins-us":
            for serf in serfs:
                serf.command("join", f"{at[0]}:8301")
            killed: Svcmesh | Serf = serfs[1]
            leaving: Svcmesh | Serf = agents[1]
        else:
            serfs[1].command("join", f"{at[2]}:8301")
            agents[0].http(f"/v1/agent/join/{at[2]}:8301", method="PUT")
            killed, leaving = agents[1], serfs[1]
        everybody_alive = {agent.name: "alive" for agent in everyone}
        wait_until(
            lambda: all(agent.statuses() == everybody_alive for agent in everyone),
            what=lambda: (
                f"{kind}, {joiner}: all four alive everywhere: "
                f"{[agent.statuses() for agent in everyone]}"
            ),
        )
        end_at = time.monotonic() + WATCHED_S
        while time.monotonic() < end_at:
            result.rounds += 1
            for agent in everyone:
                statuses = agent.statuses()
                if statuses != everybody_alive:
                    result.not_alive.append(f"{agent.name}: {statuses}")
            time.sleep(2)
        killed.kill()
        rest = [agent for agent in everyone if agent is not killed]
        wait_until(
            lambda: all(agent.statuses().get(killed.name) == "failed" for agent in rest),
            what=lambda: f"{kind}: {killed.name} failed: {[agent.statuses() for agent in rest]}",
            every_s=0.2,
        )
        result.learned_by_gossip = f"Marking {killed.name} as failed" not in serfs[0].output()
        leaving.interrupt()
        rest.remove(leaving)
        wait_until(
            lambda: all(agent.statuses().get(leaving.name) == "left" for agent in rest),
            what=lambda: f"{kind}: {leaving.name} left: {[agent.statuses() for agent in rest]}",
            every_s=0.5,
        )
        result.statuses = {agent.name: agent.statuses() for agent in rest}
    return result


@pytest.fixture(scope="module")
def stories(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[dict[tuple[str, str], PoolResult]]:
    require_program("serf")
    root = tmp_path_factory.mktemp("serf")
    with ThreadPoolExecutor(len(POOLS)) as threads:
        futures = {
            pool: threads.submit(watch_pool, number, *pool, root / f"pool{number}")
            for number, pool in enumerate(POOLS)
        }
        yield {pool: future.result() for pool, future in futures.items()}


@pytest.mark.parametrize("pool", POOLS, ids="/".join)
def test_all_members_stay_alive_on_both_sides(
    stories: dict[tuple[str, str], PoolResult], pool: tuple[str, str]
) -> None:
    assert stories[pool].rounds > 1
    assert stories[pool].not_alive == []


@pytest.mark.parametrize("pool", POOLS, ids="/".join)
def test_failure_and_leave_are_seen_on_both_sides(
    stories: dict[tuple[str, str], PoolResult], pool: tuple[str, str]
) -> None:
    if pool[1] == "serf-joins-us":
        expected = {"m1": "alive", "s1": "alive", "s2": "failed", "m2": "left"}
    else:
        expected = {"m1": "alive", "s1": "alive", "m2": "failed", "s2": "left"}
    assert stories[pool].statuses == {"m1": expected, "s1": expected}


def test_serf_learns_of_a_failure_that_svcmesh_detects_first(
    stories: dict[tuple[str, str], PoolResult],
) -> None:
    # Two svcmesh agents and one Serf agent remain. Serf forwards suspicions without svcmesh's crash
    # evidence, but accepts its dead message. Alone, Serf would wait four seconds after its own
    # first suspicion. On a busy machine that timer can win in some pools, so one is enough.
    assert any(stories[kind, "serf-joins-us"].learned_by_gossip for kind in KEYS)
