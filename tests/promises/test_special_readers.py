"""Files that a new process must convert, in situations that `stored_data.py` does not record."""

import pytest

from tests.interop.processes import Svcmesh, running, wait_until
from tests.promises.recordings import RECORDINGS, extract

pytestmark = pytest.mark.interop

FIRST, SECOND, THIRD = "127.0.0.2", "127.0.0.3", "127.0.0.4"
SERVER = ("-server", "-bootstrap-expect=1")


def wait_for_policies(agent, *expected):
    wait_until(
        lambda: [one["Name"] for one in agent.http("/v1/routing")] == [*expected], what=agent.output
    )


def test_client_of_1_1_keeps_and_spreads_its_policies_while_the_server_is_down(tmp_path):
    """The client n2 saved three policies and stopped. The server s1 then deleted `stale`."""
    extract(RECORDINGS / "1.1.0/routing-policies.tar.gz", tmp_path)
    flags = f"-retry-join={FIRST}", f"-retry-join={THIRD}", "-retry-interval=1s"
    with running(Svcmesh("n3", THIRD, tmp_path)) as newcomer:
        with running(Svcmesh("n2", SECOND, tmp_path, *flags)) as client:
            wait_for_policies(newcomer, "deleted", "kept", "stale")
            client.http("/v1/routing/deleted", method="DELETE")
            client.http("/v1/routing/new", method="PUT", body={})
            client.kill()
        newcomer.kill()
    with (
        running(Svcmesh("n2", SECOND, tmp_path, *flags)) as client,
        running(Svcmesh("s1", FIRST, tmp_path, *SERVER)) as server,
    ):
        for agent in server, client:
            wait_for_policies(agent, "kept", "new")
        server.http("/v1/routing/kept", method="DELETE")
        wait_for_policies(client, "new")
        wait_until(lambda: server.http("/v1/agent/consistency")["Agrees"], what="equal catalogs")


def dc2_server(name, address, folder, **options):
    flags = "-datacenter=dc2", f"-retry-join-wan={FIRST}", "-retry-interval-wan=1s"
    return Svcmesh(name, address, folder, *SERVER, *flags, **options)


def nodes_of_dc2(agent):
    return [node["Node"] for node in agent.http("/v1/catalog/nodes?dc=dc2")]


def test_server_of_1_6_remembers_which_cluster_took_over_a_datacenter_name(tmp_path):
    """`wan-names.json` of the server s1 says that `rebuilt` has replaced `former` as dc2."""
    extract(RECORDINGS / "1.6.0/wan-names.tar.gz", tmp_path)
    with running(Svcmesh("s1", FIRST, tmp_path, *SERVER)) as server:

        def is_alive(name):
            members = server.http("/v1/agent/members?wan=1")
            return any((one["Name"], one["Status"]) == (name, 1) for one in members)

        # Without the file, the cluster that returns first would get the name.
        with running(dc2_server("former", SECOND, tmp_path)):
            wait_until(lambda: is_alive("former.dc2"), what=server.output)
            with running(dc2_server("rebuilt", THIRD, tmp_path)):
                wait_until(lambda: nodes_of_dc2(server) == ["rebuilt"], what=server.output)
