"""Real agents that cannot see the rest of the cluster return errors instead of empty results."""

import signal
from pathlib import Path
from urllib.error import HTTPError

import pytest

from tests.interop.processes import Svcmesh, running, wait_until

pytestmark = pytest.mark.interop

A, B, C = (f"127.0.159.{number}" for number in (1, 2, 3))
SERVER = ("-server", "-bootstrap-expect=1")
FAST_WAN = '-hcl=gossip_wan { probe_interval = "500ms", probe_timeout = "300ms" }'


def passing(agent: Svcmesh, query: str = "") -> int | str:
    """Return the number of passing instances of `web`, or the text of the error."""
    try:
        return len(agent.http(f"/v1/health/service/web?passing{query}"))
    except HTTPError as error:
        with error:
            return error.read().decode()


def test_client_without_peers_is_alone_until_force_leave_but_the_leader_is_not(
    tmp_path: Path,
) -> None:
    server = Svcmesh("s1", A, tmp_path, *SERVER)
    client = Svcmesh("c1", B, tmp_path, f"-retry-join={A}")
    with running(server, client):
        client.register(Name="web")
        wait_until(lambda: passing(server) == 1, what="the server to list web")
        client.process.send_signal(signal.SIGSTOP)
        wait_until(lambda: passing(server) == 0, what="the leader to report no instance")
        client.process.send_signal(signal.SIGCONT)
        client.http("/v1/agent/service/deregister/web", method="PUT")
        server.register(Name="web")
        wait_until(lambda: passing(client) == 1, what="the client to list web")
        server.process.send_signal(signal.SIGSTOP)
        wait_until(lambda: passing(client) != 1, what="the client to lose the server")
        assert "lost contact with all other agents" in str(passing(client))
        client.http("/v1/agent/force-leave/s1", method="PUT")
        wait_until(lambda: passing(client) == 0, what="the client to report no instance")


def test_new_server_knows_a_datacenter_that_is_down_until_it_is_removed(tmp_path: Path) -> None:
    remote = Svcmesh("t1", C, tmp_path, *SERVER, "-datacenter=dc2", FAST_WAN)
    old = Svcmesh("s1", A, tmp_path, *SERVER, f"-retry-join-wan={C}", FAST_WAN)
    with running(remote, old):
        wait_until(lambda: passing(old, "&dc=dc2") == 0, what="dc2 to respond")
        remote.kill()
        wait_until(
            lambda: any(one["Status"] == 4 for one in old.http("/v1/agent/members?wan=1")),
            what="t1 to fail",
        )
        with running(Svcmesh("s2", B, tmp_path, "-server", f"-retry-join={A}", FAST_WAN)) as new:
            assert "No path" not in str(passing(new, "&dc=dc2"))
            wait_until(lambda: "No path" in str(passing(new, "&dc=dc9")), what="s2 to learn")
            assert "no server currently reachable" in str(passing(new, "&dc=dc2"))
            old.http("/v1/agent/force-leave/t1.dc2?wan=1", method="PUT")
            wait_until(lambda: "No path" in str(passing(new, "&dc=dc2")), what="dc2 to be removed")
