from dataclasses import replace

from gossip.serf.events import Member, MemberStatus
from gossip.types import Address, Incarnation, MemberName
from svcmesh.cluster.wan.pool.flooding import RETRY_S, Flooding


def member(name: str, status: MemberStatus = MemberStatus.ALIVE, **tags: str) -> Member:
    return Member(
        MemberName(name),
        Address("10.0.0.1", 8301),
        {"role": "consul", "svcmesh": "1", "dc": "dc1", "wan_join_port": "8302", **tags},
        status,
        Incarnation(1),
        bytes(6),
    )


def flooding() -> Flooding:
    return Flooding(node_name="me", datacenter="dc1")


N1 = "n1.dc1/10.0.0.1:8302"


def test_lan_server_missing_from_the_wan_is_joined() -> None:
    assert flooding().targets([member("me"), member("n1")], [], now=0) == [N1]


def test_consul_server_is_not_joined() -> None:
    consul = replace(member("c1"), tags={"role": "consul", "dc": "dc1", "wan_join_port": "8302"})
    assert flooding().targets([consul, member("n1")], [], now=0) == [N1]


def test_a_server_that_failed_in_the_wan_only_is_joined() -> None:
    wan = [member("n1.dc1", MemberStatus.FAILED)]
    assert flooding().targets([member("n1")], wan, now=0) == [N1]


def test_alive_leaving_or_left_wan_member_is_not_joined() -> None:
    for status in (MemberStatus.ALIVE, MemberStatus.LEAVING, MemberStatus.LEFT):
        assert flooding().targets([member("n1")], [member("n1.dc1", status)], now=0) == []


def test_only_live_local_servers_with_a_wan_port_are_joined() -> None:
    lan = [
        member("client", role="node"),
        member("off", wan_join_port=""),
        member("stranger", dc="dc2"),
        member("failed", MemberStatus.FAILED),
        member("left", MemberStatus.LEFT),
    ]
    assert flooding().targets(lan, [], now=0) == []


def test_join_is_retried_after_the_interval() -> None:
    flood = flooding()
    assert flood.targets([member("n1")], [], now=0) == [N1]
    for now in 1, RETRY_S - 1:
        assert flood.targets([member("n1")], [], now=now) == []
    assert flood.targets([member("n1")], [], now=RETRY_S) == [N1]


def test_retry_delay_resets_once_the_server_has_been_in_the_wan() -> None:
    flood = flooding()
    assert flood.targets([member("n1")], [], now=0) == [N1]
    assert flood.targets([member("n1")], [member("n1.dc1")], now=1) == []
    assert flood.targets([member("n1")], [member("n1.dc1", MemberStatus.FAILED)], now=2) == [N1]
