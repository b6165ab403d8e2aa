"""Outage recovery: after quorum is lost, one server recovers without restarting other agents."""

import json
import shutil
from pathlib import Path

import pytest

from tests.interop.processes import Svcmesh, killed_on_exit, running, wait_until

pytestmark = pytest.mark.interop

NET = "127.0.75"
JOIN = [flag for n in (1, 2, 3) for flag in ("-retry-join", f"{NET}.{n}")]


def server(number: int, folder: Path) -> Svcmesh:
    flags = ("-server", "-bootstrap-expect=3", *JOIN, "-retry-interval=1s")
    return Svcmesh(f"s{number}", f"{NET}.{number}", folder, *flags)


def voters(agent: Svcmesh) -> int:
    found = agent.http("/v1/operator/raft/configuration")["Servers"]
    return sum(one["Voter"] for one in found)


def first_key_list(agent: Svcmesh) -> list[str]:
    """List all keys, retrying on errors, and return the first successful response."""
    keys: list[str] = []

    def read() -> bool:
        keys.extend(agent.http("/v1/kv/?keys"))
        return True

    wait_until(read, what="a read succeeds")
    return keys


@pytest.mark.parametrize("way", ["command", "peers.json"])
def test_client_agents_use_the_recovered_server(tmp_path: Path, way: str) -> None:
    servers = [server(number, tmp_path) for number in (1, 2, 3)]
    client = Svcmesh("c", f"{NET}.9", tmp_path, *JOIN, "-retry-interval=1s")
    started = [*servers, client]
    with running(*started):
        wait_until(lambda: voters(client) == 3, what="three voters")
        client.http("/v1/kv/before", method="PUT", body=1)
        survivor, *lost = servers
        wait_until(lambda: survivor.http("/v1/kv/before?stale"), what="the survivor has it")
        for one in lost:
            one.kill()
            shutil.rmtree(tmp_path / one.name)
        if way == "command":
            wait_until(
                lambda: survivor.http("/v1/operator/raft/recover", method="PUT"),
                what="the survivor has no leader",
            )
        else:
            survivor.terminate()
            node_id = (tmp_path / "s1" / "node-id").read_text().strip()
            (tmp_path / "s1" / "raft" / "peers.json").write_text(json.dumps([{"id": node_id}]))
            started.append(server(1, tmp_path))
        with killed_on_exit(*started[4:]):
            wait_until(
                lambda: client.http("/v1/kv/after", method="PUT", body=2), what="a write succeeds"
            )
            assert first_key_list(client) == ["after", "before"]
            new = [server(number, tmp_path) for number in (2, 3)]
            with killed_on_exit(*new):
                wait_until(lambda: voters(client) == 3, what="three voters again")
                wait_until(
                    lambda: all(len(one.http("/v1/kv/?keys&stale")) == 2 for one in new),
                    what="the new servers have everything",
                )


def test_restarted_client_agent_ignores_old_servers_that_returned(tmp_path: Path) -> None:
    def start_client() -> Svcmesh:
        return Svcmesh("c", f"{NET}.9", tmp_path, *JOIN, "-retry-interval=1s")

    survivor, *lost = (server(number, tmp_path) for number in (1, 2, 3))
    client = start_client()
    with running(survivor, *lost, client):
        wait_until(lambda: voters(client) == 3, what="three voters")
        client.http("/v1/kv/before", method="PUT", body=1)
        wait_until(
            lambda: all(one.http("/v1/kv/before?stale") for one in (survivor, *lost)),
            what="all servers have the key",
        )
        for one in lost:
            one.kill()
        recovered: dict[str, str] = {}

        def recover() -> bool:
            recovered.update(survivor.http("/v1/operator/raft/recover", method="PUT"))
            return True

        wait_until(recover, what="the survivor has no leader")
        # A write can succeed before gossip delivers the new cluster ID.
        wait_until(
            lambda: (
                client.http("/v1/kv/after", method="PUT", body=2)
                and (tmp_path / "c" / "cluster-id").read_text() == recovered["Group"]
            ),
            what="the client writes to the recovered cluster, and has saved its ID",
        )
        client.terminate()
        returned = [server(number, tmp_path) for number in (2, 3)]
        with killed_on_exit(*returned):
            wait_until(
                lambda: [one["Status"] for one in survivor.http("/v1/agent/members")].count(1) == 3,
                what="the old servers are alive",
            )
            with running(client := start_client()):
                assert first_key_list(client) == ["after", "before"]
