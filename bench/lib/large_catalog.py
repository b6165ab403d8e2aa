"""A server with 1,000 hosts, and 20,000 instances of 1,000 services that have one check each."""

import asyncio
import multiprocessing
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.synchronize import Event

from bench.catalog import scale
from bench.lib.agents import Agent, Program, running, wait_for
from bench.lib.external_nodes import register_external

SIZE = Namespace(origins=1000, instances=20, checks=1, changes=0, name="n0")
SERVICES = [f"svc{number}" for number in range(1000)]
INSTANCES_PER_SERVICE = SIZE.origins * SIZE.instances // len(SERVICES)


@contextmanager
def large_catalog(program: Program) -> Iterator[list[Agent]]:
    """Yield a list with one server, like `running`.

    For svcmesh, the hosts are the simulated members of `catalog.scale`. Consul does not speak their
    protocol, so it gets external nodes, which spares it the gossip with them.
    """
    with running(1, program) as agents:
        wait_for(lambda server: server.http("/v1/kv/ready", "PUT", 1), agents[0])
        if program.command.endswith("consul"):
            register_external(agents[0], SERVICES, INSTANCES_PER_SERVICE)
            yield agents
            return
        is_loaded = multiprocessing.Event()
        hosts = multiprocessing.Process(target=_run_hosts, args=(is_loaded,))
        hosts.start()
        try:
            wait_for(lambda _: is_loaded.is_set(), agents[0])
            yield agents
        finally:
            hosts.kill()


def has_synced(agent: Agent) -> bool:
    # Unlike a service lookup, which a server may answer, this request waits for the sync.
    agent.http("/v1/health/state/warning?consistent")
    return len(agent.http(f"/v1/health/service/{SERVICES[-1]}?passing")) == INSTANCES_PER_SERVICE


def _run_hosts(is_loaded: Event) -> None:
    asyncio.run(_simulate_hosts(is_loaded))


async def _simulate_hosts(is_loaded: Event) -> None:
    scale.NAMES = len(SERVICES)
    listener = scale.Origins().listener
    # A joining agent may choose one of these hosts, and should move on without a timeout.
    asyncio.get_running_loop().add_reader(listener, lambda: listener.accept()[0].close())
    await scale.load(SIZE)
    is_loaded.set()
    await asyncio.Event().wait()
