"""Change the services of running agents, and check that the catalog converges."""

import itertools
import json
from collections.abc import Sequence

from tests.interop.bad_network.cluster import Agent
from tests.interop.bad_network.workload import Route
from tests.interop.processes import wait_until

SERVICE = "web"
TAG_BYTES = range(600, 1400, 100)
"""Sizes that yield catalog messages below, at and above the payload limit of a datagram."""


class Registrations:
    """Keeps one instance of `SERVICE` registered on each agent."""

    def __init__(self) -> None:
        self._instances: dict[Agent, str] = {}
        self._numbers, self._sizes = itertools.count(), itertools.cycle(TAG_BYTES)

    def replace(self, agents: Sequence[Agent]) -> None:
        """Replace the instance on each of `agents` by one with a new ID."""
        for agent in agents:
            if old := self._instances.get(agent):
                agent.retry("PUT", f"/v1/agent/service/deregister/{old}")
            self._instances[agent] = new = f"{SERVICE}-{next(self._numbers)}"
            size = next(self._sizes)
            tags = [letter * (size // 10) for letter in "abcdefghij"]
            definition = {"ID": new, "Name": SERVICE, "Port": 80, "Tags": tags}
            agent.retry("PUT", "/v1/agent/service/register", json.dumps(definition))

    def wait_until_converged(self, routes: Sequence[Route]) -> None:
        """Wait until each route returns the current instances of the agents in `routes` as passing.

        Agents that are in none of the routes are down, and their instances are ignored.
        """
        running = {route.agent for route in routes}
        pending, differences = list(routes), {}

        def converged() -> bool:
            for route in list(pending):
                if difference := self._difference(route, running):
                    differences[route] = f"{route}: {difference}"
                    return False
                pending.remove(route)
            return True

        wait_until(
            converged, what=lambda: f"the catalog converges; {differences[pending[0]]}", every_s=0.2
        )

    def _difference(self, route: Route, running: set[Agent]) -> str:
        path = f"/v1/health/service/{SERVICE}?passing&dc={route.datacenter}"
        status, text = route.agent.request("GET", path)
        if status != 200:
            return f"{status} {text}"
        nodes = {agent.name: agent for agent in running if agent.datacenter == route.datacenter}
        expected = {self._instances[agent] for agent in nodes.values()}
        found = {row["Service"]["ID"] for row in json.loads(text) if row["Node"]["Node"] in nodes}
        return "" if found == expected else f"has {sorted(found)}, expected {sorted(expected)}"
