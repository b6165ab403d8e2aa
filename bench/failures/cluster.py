"""The cluster on which a failure is measured, and the network faults between its agents."""

import random
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from bench.lib.agents import Agent, Program, wait_for, wait_for_each_other

SERVERS, CLIENTS = 3, 6
ADDRESSES_PER_CLUSTER = 12
FIRST_GROUP = 20_000
QUIET_S = 20.0
"""The pause before a failure, in which the gossip about the previous one ends."""


def nft(commands: str) -> None:
    subprocess.run(["nft", commands], check=True)


class Cluster:
    """Three servers and six clients, each client with an instance of `web`.

    On loopback, a connection's source address does not identify the agent that opened it. Each
    agent therefore runs with its own group ID, and nftables marks its connections with that ID.
    """

    def __init__(self, command: str, number: int, directory: Path) -> None:
        self.command = command
        self.agents: list[Agent] = []
        self._first, self._directory = number * ADDRESSES_PER_CLUSTER, directory
        self._table = f"ip cluster{number}"
        self._groups: dict[str, int] = {}

    @property
    def servers(self) -> list[Agent]:
        return self.agents[:SERVERS]

    @property
    def clients(self) -> list[Agent]:
        return self.agents[SERVERS : SERVERS + CLIENTS]

    def start(self) -> None:
        nft(f"""table {self._table} {{
            chain output {{ type filter hook output priority 0; }}
            chain input {{ type filter hook input priority 0; }}
        }}""")
        self.add_datacenter("dc1", servers=SERVERS, clients=CLIENTS)
        for client in self.clients:
            client.register("web", Check={"TTL": "24h"})
            # Unlike an initial status, a heartbeat survives a restart.
            client.http("/v1/agent/check/pass/service:web", "PUT")

    def add_datacenter(self, name: str, *, servers: int, clients: int = 0) -> list[Agent]:
        """Start the agents of a datacenter one at a time, and return them."""
        before = len(self.agents)
        program = Program(
            servers=servers, first=self._first + before, extra_flags=(f"-datacenter={name}",)
        )
        for number in range(servers + clients):
            group = FIRST_GROUP + program.first + number
            opened = f"skgid {group} ct direction original"
            nft(f"add rule {self._table} output {opened} ct mark set {group}")
            command = f"setpriv --regid={group} --keep-groups {self.command}"
            agent = Agent(number, replace(program, command=command), self._directory)
            self.agents.append(agent)
            self._groups[agent.name] = group
            wait_for(Agent.answers_http, agent)
        wait_for_each_other(self.agents[before:])
        return self.agents[before:]

    def close(self) -> None:
        for agent in self.agents:
            agent.kill()

    def restart(self, agent: Agent) -> None:
        """Start an agent that was killed."""
        self.agents[self.agents.index(agent)] = agent.again()

    def settle(self) -> None:
        """Wait until the cluster has recovered, and then for a random moment of its timers."""
        first, *others = members = self.servers + self.clients
        for agent in others:
            # Otherwise Consul can need minutes to reconnect.
            wait_for(lambda one: one.http(f"/v1/agent/join/{first.address}", "PUT") is None, agent)
        for agent in members:
            wait_for(lambda one: [*one.members().values()] == [1] * len(members), agent)
            wait_for(lambda one: len(one.addresses("web.service.consul")) == CLIENTS, agent)
        time.sleep(QUIET_S + random.uniform(0, 5))

    @contextmanager
    def cut_off(self, inside: list[Agent]) -> Iterator[None]:
        """Drop all packets between `inside` and the other agents. Both sides can be queried."""
        outside = [agent for agent in self.agents if agent not in inside]
        nft(f"{self._drop_rule(inside, outside)}; {self._drop_rule(outside, inside)}")
        try:
            yield
        finally:
            nft(f"flush chain {self._table} input")

    def _drop_rule(self, sources: list[Agent], targets: list[Agent]) -> str:
        groups = ", ".join(str(self._groups[agent.name]) for agent in sources)
        addresses = ", ".join(agent.address for agent in targets)
        connections = f"ct mark {{ {groups} }} ct original ip daddr {{ {addresses} }}"
        return f"add rule {self._table} input {connections} drop"
