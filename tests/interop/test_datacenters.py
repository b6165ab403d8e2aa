"""Cross-datacenter requests with real agents and dig."""

import subprocess
import urllib.error
from collections.abc import Iterator

import pytest

from tests.interop.processes import PATIENCE_S, Svcmesh, require_program, wait_until

DC1_NET, DC2_NET = "127.0.51", "127.0.52"


class World:
    """A server and a client agent in dc1, and two servers in dc2."""

    def __init__(self, folder_of: pytest.TempPathFactory) -> None:
        folder = folder_of.mktemp("datacenters")
        one = ("-server", "-bootstrap-expect=1", "-datacenter=dc1")
        self.server = Svcmesh("a1", f"{DC1_NET}.1", folder, *one)
        # All agents start together, so the first join attempts can fail.
        again = ("-retry-interval=1s", "-retry-interval-wan=1s")
        self.client = Svcmesh("a2", f"{DC1_NET}.2", folder, f"-retry-join={DC1_NET}.1", *again)
        two = ("-server", "-datacenter=dc2", f"-retry-join-wan={DC1_NET}.1", *again)
        self.first = Svcmesh("b1", f"{DC2_NET}.1", folder, *two, "-bootstrap-expect=1")
        self.second = Svcmesh("b2", f"{DC2_NET}.2", folder, *two, f"-retry-join={DC2_NET}.1")

    @property
    def agents(self) -> tuple[Svcmesh, ...]:
        return self.server, self.client, self.first, self.second


def has_converged(world: World) -> bool:
    """Return True if dc1 has a leader, dc2 has two Raft peers, and all agents list their nodes.

    Raft peers and catalog nodes propagate independently, so each is checked.
    """
    peers = world.client.http("/v1/operator/raft/configuration?dc=dc2")["Servers"]
    nodes = [
        {node["Node"] for node in agent.http("/v1/catalog/nodes")}
        for agent in (world.first, world.second, world.server, world.client)
    ]
    wanted = [{"b1", "b2"}, {"b1", "b2"}, {"a1", "a2"}, {"a1", "a2"}]
    return len(peers) == 2 and nodes == wanted and bool(world.client.http("/v1/status/leader"))


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    found = World(tmp_path_factory)
    try:
        for agent in found.agents:
            agent.wait_until_up()
        found.client.wait_until_synced()
        wait_until(lambda: has_converged(found), what="two datacenters")
        yield found
    finally:
        for agent in found.agents:
            agent.kill()


def dig(name: str, *flags: str) -> list[str]:
    command = [require_program("dig"), f"@{DC1_NET}.2", "-p", "8600", "+short", *flags, name]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
    return sorted(done.stdout.splitlines())


@pytest.mark.interop
def test_client_agent_reads_and_writes_in_the_remote_datacenter(world: World) -> None:
    assert world.client.http("/v1/kv/a?dc=dc2", method="PUT", body={"x": 1}) is True
    assert world.first.http("/v1/kv/?keys") == ["a"]
    assert world.client.http("/v1/kv/a?dc=dc2")[0]["Key"] == "a"
    with pytest.raises(urllib.error.HTTPError, match="404"):
        world.client.http("/v1/kv/a")
    names = {node["Node"] for node in world.client.http("/v1/catalog/nodes?dc=dc2")}
    assert names == {"b1", "b2"}


@pytest.mark.interop
def test_dns_tracks_changes_in_the_remote_datacenter(world: World) -> None:
    def answers(wanted: list[str], name: str, *flags: str) -> None:
        wait_until(
            lambda: dig(name, *flags) == wanted,
            what=lambda: f"{name} is {wanted}, not {dig(name, *flags)}",
        )

    first, second = f"{DC2_NET}.1", f"{DC2_NET}.2"
    world.first.register(Name="web", Port=80, Tags=["v1"])
    answers([first], "web.service.dc2.svcmesh")
    answers(["1 1 80 b1.node.dc2.consul."], "v1.web.service.dc2.dc.consul", "SRV")
    answers([], "web.service.dc9.svcmesh")
    world.second.register(Name="web", Port=80)
    answers([first, second], "web.service.dc2.svcmesh")
