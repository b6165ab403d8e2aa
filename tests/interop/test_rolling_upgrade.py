"""Rolling upgrades from the previous release, one agent at a time, while clients write."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.processes import Svcmesh, fetch, killed_on_exit, wait_until
from tests.interop.releases import PREVIOUS_RELEASE, earlier_release
from tests.interop.writers import Writers

pytestmark = [pytest.mark.interop, pytest.mark.slow]

ADDRESSES = {f"s{n}": f"127.0.7.{n}" for n in (1, 2, 3)}
JOIN = [flag for address in ADDRESSES.values() for flag in ("-retry-join", address)]


def server(name: str, folder: Path, tree: Path | None) -> Svcmesh:
    """Start a server of this release, or of the one in `tree`."""
    flags = ("-server", "-bootstrap-expect", "3", *JOIN, "-retry-interval", "2s")
    return Svcmesh(name, ADDRESSES[name], folder, *flags, tree=tree)


def leader_of(agent: Svcmesh) -> str:
    """Return the leader's name, or an empty string if there is no leader."""
    address = str(agent.http("/v1/status/leader")).partition(":")[0]
    return next((name for name, known in ADDRESSES.items() if known == address), "")


def entries(of: Svcmesh) -> bytes:
    """Return the server's local KV entries, including indexes and locks."""
    return fetch(f"http://{of.address}:8500/v1/kv/?recurse&stale")


def test_rolling_server_upgrade_preserves_writes_and_locks(
    tmp_path: Path,
) -> None:
    tree = earlier_release(PREVIOUS_RELEASE, tmp_path)
    servers = {name: server(name, tmp_path, tree) for name in ADDRESSES}
    client = Svcmesh("c1", "127.0.7.9", tmp_path, *JOIN, "-retry-interval", "2s")
    with killed_on_exit(client), current_agents_killed_on_exit(servers):
        for agent in (*servers.values(), client):
            agent.wait_until_up()

        def has_three_voters() -> bool:
            found = client.http("/v1/operator/raft/configuration")["Servers"]
            return sum(one["Voter"] for one in found) == 3 and bool(leader_of(servers["s1"]))

        wait_until(has_three_voters, what="three voters")
        session = client.http("/v1/session/create", method="PUT", body={"NodeChecks": []})["ID"]
        assert client.http(f"/v1/kv/lock?acquire={session}", method="PUT", body="held")
        with Writers(client) as writers:
            time.sleep(1)
            first = leader_of(servers["s1"])
            # Upgrade the followers first and the leader last, so that each release leads the other.
            for name in sorted(ADDRESSES, key=lambda name: name == first):
                wait_until(
                    lambda name=name: is_led_without(name, client, servers),
                    what=f"a leader other than {name}",
                    every_s=1,
                )
                servers[name].terminate()
                time.sleep(0.5)
                servers[name] = server(name, tmp_path, None)
                servers[name].wait_until_up()
                wait_until(has_three_voters, what=f"three voters after the upgrade of {name}")
                time.sleep(1)
            wait_until(
                lambda: len({cluster_id_of(client, name) for name in ADDRESSES} - {"-", ""}) == 1,
                what="a cluster ID",
            )
            time.sleep(1)
        assert sum(writers.confirmed.values()) > 100
        wait_until(
            lambda: len({entries(one) for one in servers.values()}) == 1,
            what="all servers have the same entries",
        )
        stored = {one["Key"]: one for one in client.http("/v1/kv/?recurse")}
        assert stored["lock"]["Session"] == session
        for key, value in writers.confirmed.items():
            assert int(client.http(f"/v1/kv/{key}?raw")) >= value


@contextlib.contextmanager
def current_agents_killed_on_exit(servers: dict[str, Svcmesh]) -> Iterator[None]:
    """Kill the agents that are in `servers` when the block exits."""
    try:
        yield
    finally:
        with killed_on_exit(*servers.values()):
            pass


def is_led_without(name: str, client: Svcmesh, servers: dict[str, Svcmesh]) -> bool:
    """Return True if a different server is the leader. If `name` is, transfer leadership."""
    leads = leader_of(next(one for other, one in servers.items() if other != name))
    if leads == name:
        known = client.http("/v1/operator/raft/configuration")["Servers"]
        to = next(one["ID"] for one in known if one["Node"] != name)
        client.http(f"/v1/operator/raft/transfer-leader?id={to}", method="POST")
    return leads not in ("", name)


def cluster_id_of(agent: Svcmesh, name: str) -> str:
    """Return the cluster ID that the server `name` advertises in its gossip tags."""
    members = agent.http("/v1/agent/members")
    tags = next(one["Tags"] for one in members if one["Name"] == name)
    return str(tags.get("store", "").partition(":")[2])


def test_agents_of_both_releases_have_the_same_catalog(tmp_path: Path) -> None:
    tree = earlier_release(PREVIOUS_RELEASE, tmp_path)
    names = list(ADDRESSES)

    def start(name: str, tree: Path | None) -> Svcmesh:
        return Svcmesh(name, ADDRESSES[name], tmp_path, *JOIN, "-retry-interval", "1s", tree=tree)

    agents = {name: start(name, tree) for name in names}

    def agree_on(expected: set[str]) -> None:
        for agent in agents.values():
            wait_until(
                lambda agent=agent: (
                    {
                        entry["Service"]["ID"]
                        for entry in agent.http("/v1/health/service/web?passing=1")
                    }
                    == expected
                ),
                what=f"{agent.name} knows {expected}",
            )

    with current_agents_killed_on_exit(agents):
        for name, agent in agents.items():
            agent.wait_until_up()
            agent.register(Name="web", ID=f"web-{name}", Port=80, Tags=["v1"], Meta={"of": name})
        expected = {f"web-{name}" for name in names}
        agree_on(expected)
        for name in names:
            agents[name].kill()
            agents[name] = start(name, None)
            agents[name].wait_until_up()
            agree_on(expected)
            # Registrations and deregistrations propagate between the releases.
            agents[name].register(Name="web", ID=f"new-{name}", Port=81)
            agree_on(expected | {f"new-{name}"})
            agents[name].http(f"/v1/agent/service/deregister/new-{name}", method="PUT")
            agree_on(expected)
        answers = {fetch(f"http://{one}:8500/v1/catalog/services") for one in ADDRESSES.values()}
        assert len(answers) == 1
