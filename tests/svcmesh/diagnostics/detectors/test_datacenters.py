from types import SimpleNamespace

from svcmesh.cluster.wan.health import DcHealth
from svcmesh.diagnostics.detectors.datacenters import datacenter_problems

LOCAL = DcHealth("dc1", servers=1, alive=0)
FILTER = SimpleNamespace(node=lambda name: name != "secret")


def test_unreachable_remote_datacenter_is_reported() -> None:
    dead = DcHealth("dc2", servers=3, alive=0, failed_utc=7.0)
    refusing = DcHealth("dc3", servers=3, alive=2, why="no connection: its certificate")
    found = list(datacenter_problems([LOCAL, dead, refusing, DcHealth("dc4", 3, 1)], FILTER))
    assert [(one.name, one.text, one.since_utc) for one in found] == [
        ("dc2", "does not answer", 7.0),
        ("dc3", "does not answer", None),
    ]
    assert [one.causes[0].text for one in found] == [
        "no gossip from its 3 servers: either the datacenter or the network to it is down",
        "no connection: its certificate",
    ]  # fmt: skip


def test_datacenter_with_only_consul_servers_is_not_reported() -> None:
    assert list(datacenter_problems([LOCAL, DcHealth("dc2", servers=0, alive=0)], FILTER)) == []


def test_servers_without_a_path_are_named_if_the_token_can_read_them():
    partly = DcHealth("dc2", 3, 3, without_path=("s1", "secret"))
    [problem] = datacenter_problems([LOCAL, partly], FILTER)
    assert ("from s1" in problem.text, "secret" in problem.text) == (True, False)


def test_failed_members_of_a_lost_datacenter_are_named_if_the_token_can_read_them():
    readable = SimpleNamespace(node=lambda name: name == "t1.dc2")
    lost, hidden = (DcHealth(name, 2, 0, failed=("t1", "t2")) for name in ("dc2", "dc3"))
    first, second = datacenter_problems([LOCAL, lost, hidden], readable)
    text = first.causes[1].text
    assert ("t1.dc2" in text, "t2" in text, "force-leave -wan" in text) == (True, False, True)
    assert len(second.causes) == 1
