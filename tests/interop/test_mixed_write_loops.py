"""Agents of this code and of the previous release converge after a write loop on either."""

from itertools import count

import pytest

from tests.interop.processes import Svcmesh, running, wait_until
from tests.interop.releases import PREVIOUS_RELEASE, earlier_release

pytestmark = pytest.mark.interop

META = {f"label-{n}": "x" * 500 for n in range(30)}


def check_loop(writer, agents):
    numbers, name = count(1), f"of-{writer.name}"

    def write_and_ask_doctor():
        """Rewrite a small instance of the writer's node, and large external ones."""
        for id_ in "abc":
            own = {"Name": name, "Port": next(numbers)}
            writer.http("/v1/agent/service/register", method="PUT", body=own)
            service = {"ID": id_, "Service": name, "Port": own["Port"], "Meta": META}
            external = {"Node": name, "Address": "10.9.0.1", "Service": service}
            writer.http("/v1/catalog/register", method="PUT", body=external)
        return all(f'"{name}" most' in str(agent.http("/v1/agent/doctor")) for agent in agents)

    def ports(agent):
        return [one["ServicePort"] for one in agent.http(f"/v1/catalog/service/{name}")]

    wait_until(
        write_and_ask_doctor, what=f"all agents report the loop on {writer.name}", within_s=90
    )
    writer.http("/v1/catalog/deregister", method="PUT", body={"Node": name, "ServiceID": "a"})
    assert len(ports(writer)) == 3
    wait_until(lambda: all(ports(one) == ports(writer) for one in agents), what="the last writes")


def test_loop_on_either_release_is_reported_everywhere_and_its_last_writes_arrive(tmp_path):
    tree = earlier_release(PREVIOUS_RELEASE, tmp_path)
    server = Svcmesh("server", "127.0.167.1", tmp_path, "-server", "-bootstrap")
    join = ("-retry-join", server.address, "-retry-interval", "1s")
    old = Svcmesh("old", "127.0.167.2", tmp_path, *join, tree=tree)
    new = Svcmesh("new", "127.0.167.3", tmp_path, *join)
    with running(server, old, new):
        for writer in old, new:
            writer.wait_until_synced()
            check_loop(writer, (server, old, new))
