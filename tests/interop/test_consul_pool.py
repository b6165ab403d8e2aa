"""A svcmesh agent in a real Consul LAN pool: membership, and user events in both directions."""

from collections.abc import Iterator

import pytest

from tests.interop.consul_agent import CONSUL, CONSUL_ADDRESS, SVCMESH_ADDRESS, Consul
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Consul, Svcmesh]]:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    folder = tmp_path_factory.mktemp("consul")
    consul = Consul(folder)
    svcmesh = Svcmesh(
        "ours", SVCMESH_ADDRESS, folder, f"-retry-join={CONSUL_ADDRESS}", "-retry-interval=1s"
    )
    with killed_on_exit(consul, svcmesh):
        svcmesh.wait_until_up()
        wait_until(
            lambda: svcmesh.statuses() == {"ours": "alive", "theirs": "alive"},
            what=lambda: f"svcmesh has joined\n{svcmesh.output()}\n{consul.output()}",
        )
        yield consul, svcmesh


def test_consul_lists_svcmesh_as_an_alive_client(agents: tuple[Consul, Svcmesh]) -> None:
    consul, _ = agents

    def row() -> list[str]:
        lines = consul.command("members").splitlines()
        return next((line.split() for line in lines if line.startswith("ours ")), [])

    wait_until(lambda: row()[2:4] == ["alive", "client"], what="alive in consul members")
    assert row()[1] == f"{SVCMESH_ADDRESS}:8301"
    assert row()[6] == "dc1"


def test_user_events_both_ways(agents: tuple[Consul, Svcmesh]) -> None:
    consul, svcmesh = agents
    consul.http("/v1/event/fire/from-theirs?node=ours", method="PUT", body=b"hello")
    svcmesh.http("/v1/event/fire/from-ours?node=theirs", method="PUT")

    def names(agent: Consul | Svcmesh) -> list[str]:
        return [event["Name"] for event in agent.http("/v1/event/list")]

    wait_until(lambda: "from-theirs" in names(svcmesh), what="Consul's event received")
    wait_until(lambda: "from-ours" in names(consul), what="svcmesh's event received")
    (event,) = svcmesh.http("/v1/event/list?name=from-theirs")
    assert event["Payload"] == "aGVsbG8="
    assert event["NodeFilter"] == "ours"
