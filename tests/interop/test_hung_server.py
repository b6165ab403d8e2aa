"""Real agents with ACLs: KV requests while one of three servers is stopped with SIGSTOP."""

import signal
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.interop.processes import LONG_TIMEOUTS, PATIENCE_S, Svcmesh, wait_until

pytestmark = pytest.mark.interop

NET = "127.0.95"
TOKEN = "5d0c3b1e-7a42-4f69-9c85-e1b2a6f4d730"
ACL = f"""acl {{
    enabled = true
    default_policy = "deny"
    tokens {{ initial_management = "{TOKEN}", agent = "{TOKEN}" }}
}}"""
FLAGS = ("-retry-join", f"{NET}.1", "-retry-interval=1s", "-hcl", ACL)
ROUNDS = 30


@pytest.fixture
def agents(tmp_path: Path, program: str) -> Iterator[list[Svcmesh]]:
    """Yield the leader, two followers and a client agent. The servers run `program`."""
    flags = ("-server", "-bootstrap-expect=3", *FLAGS)
    servers = [Svcmesh(f"s{n}", f"{NET}.{n}", tmp_path, *flags, program=program) for n in (1, 2, 3)]
    client = Svcmesh("c", f"{NET}.4", tmp_path, *FLAGS)

    def voters() -> list[bool]:
        raft = client.http("/v1/operator/raft/configuration", token=TOKEN)
        return [server["Voter"] for server in raft["Servers"]]

    responders = set[str]()

    def uses_every_server() -> bool:
        url = f"http://{client.address}:8500/v1/kv/probe?stale"
        request = urllib.request.Request(url, headers={"X-Consul-Token": TOKEN})
        with urllib.request.urlopen(request, timeout=PATIENCE_S) as response:
            responders.add(response.headers["X-Svcmesh-Server"])
        return len(responders) == len(servers)

    try:
        wait_until(lambda: voters() == [True] * 3, what="three voters")
        wait_until(lambda: write(client, "probe") is None, what="a write")
        wait_until(uses_every_server, what="stale reads from all three servers")
        leader = client.http("/v1/status/leader")
        yield [*sorted(servers, key=lambda one: leader != f"{one.address}:8300"), client]
    finally:
        for agent in (*servers, client):
            agent.kill()


def error_of(agent: Svcmesh, path: str, method: str) -> str | None:
    try:
        agent.http(path, method=method, body=1 if method == "PUT" else None, token=TOKEN)
    except urllib.error.HTTPError as error:
        return error.read().decode()
    return None


def write(agent: Svcmesh, key: str) -> str | None:
    return error_of(agent, f"/v1/kv/{key}", "PUT")


def read(agent: Svcmesh) -> str | None:
    return error_of(agent, "/v1/kv/probe", "GET")


def errors_while_hung(hung: Svcmesh, entries: list[Svcmesh]) -> tuple[list[str], list[str]]:
    """Stop a server, send requests to each of `entries`, and return the read and write errors."""
    hung.process.send_signal(signal.SIGSTOP)
    reads, writes = [], []
    with ThreadPoolExecutor(2 * ROUNDS * len(entries)) as threads:
        for number in range(ROUNDS):
            for agent in entries:
                reads.append(threads.submit(read, agent))
                writes.append(threads.submit(write, agent, f"{agent.name}/{number}"))
            time.sleep(0.1)
    return (
        [error for done in reads if (error := done.result()) is not None],
        [error for done in writes if (error := done.result()) is not None],
    )


@pytest.mark.parametrize("program", [LONG_TIMEOUTS])
def test_hung_follower_fails_no_request(agents: list[Svcmesh]) -> None:
    _, hung, follower, client = agents
    assert errors_while_hung(hung, [client, follower]) == ([], [])


@pytest.mark.parametrize("program", ["svcmesh_cli"])
def test_hung_leader_fails_no_read_and_few_writes(agents: list[Svcmesh]) -> None:
    leader, follower, _, client = agents
    reads, writes = errors_while_hung(leader, [client, follower])
    assert reads == []
    assert len(writes) < ROUNDS
    assert all("may have happened" in error for error in writes), writes
    assert write(client, "after") is None
