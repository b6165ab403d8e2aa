from dataclasses import replace

import pytest

from gossip.serf.events import (
    Member,
    MemberStatus,
)
from gossip.types import Address, Incarnation, MemberName
from svcmesh.cluster.common.tags import (
    LanAdmission,
    StoreTag,
    WanAdmission,
    is_hub,
    is_server,
    local_tags,
    wan_join_target,
    wan_tags,
)
from svcmesh.lib.compatibility import CONSUL_VERSION
from tests.svcmesh.cluster.scripted_gossip import (
    ALIVE,
    LEFT,
    client,
)

OUR_ID = "00000000-0000-4000-8000-000000000001"
OTHER_ID = "00000000-0000-4000-8000-000000000002"


def tags(
    *,
    node_id: str = OTHER_ID,
    is_server: bool = False,
    dc: str = "dc1",
    is_coexisting: bool = False,
) -> dict[str, str]:
    return local_tags(
        version="0.1.0",
        node_id=node_id,
        datacenter=dc,
        is_server=is_server,
        server_port=8300,
        bootstrap=False,
        bootstrap_expect=3,
        wan_join_port=8302,
        wan_join_addr="",
        is_coexisting=is_coexisting,
    )


def member(
    name: str, its_tags: dict[str, str], status: MemberStatus = MemberStatus.ALIVE
) -> Member:
    return Member(
        name=MemberName(name),
        address=Address("127.0.0.9", 8301),
        tags=its_tags,
        status=status,
        incarnation=Incarnation(1),
        vsn=bytes.fromhex("010502020504"),
    )


def without_svcmesh(its_tags: dict[str, str]) -> dict[str, str]:
    return {key: value for key, value in its_tags.items() if key not in ("svcmesh", "routing")}


def admission(*, is_server: bool = False, is_coexisting: bool = False) -> LanAdmission:
    return LanAdmission(
        name="me",
        node_id=OUR_ID,
        address=Address("127.0.0.1", 8301),
        datacenter="dc1",
        is_server=is_server,
        is_coexisting=is_coexisting,
        on_duplicate_id=lambda _: None,
    )


def test_client_tags_match_consul() -> None:
    assert without_svcmesh(tags()) == {
        "role": "node",
        "dc": "dc1",
        "segment": "",
        "id": OTHER_ID,
        "vsn": "2",
        "vsn_min": "2",
        "vsn_max": "3",
        "build": f"{CONSUL_VERSION}:",
        "acls": "0",
    }


def test_a_server_announces_its_port_and_how_many_servers_it_expects() -> None:
    server = tags(is_server=True)
    assert (server["role"], server["port"], server["expect"]) == ("consul", "8300", "3")
    assert server["wan_join_port"] == "8302"


def test_wan_tags_match_consul() -> None:
    assert without_svcmesh(wan_tags(tags(is_server=True))) == {
        "role": "consul",
        "dc": "dc1",
        "segment": "",
        "id": OTHER_ID,
        "vsn": "2",
        "vsn_min": "2",
        "vsn_max": "3",
        "build": f"{CONSUL_VERSION}:",
        "acls": "0",
        "port": "8300",
        "expect": "3",
        "raft_vsn": "3",
    }


def test_server_in_coexistence_mode_advertises_the_client_role() -> None:
    guest = tags(is_server=True, is_coexisting=True)
    # Consul servers add voters based on this role alone.
    assert guest["role"] == "node"
    assert is_server(guest)
    assert wan_tags(guest) == wan_tags(tags(is_server=True))


def test_server_admits_consul_servers_only_in_coexistence_mode() -> None:
    consul = [member("c1", without_svcmesh(tags(is_server=True)))]
    assert admission(is_server=True, is_coexisting=True)(consul) is None
    assert "is a Consul server" in (admission(is_server=True)(consul) or "")


def wan_admission() -> WanAdmission:
    address = Address("127.0.0.1", 8302)
    return WanAdmission(
        name="me.dc1", node_id=OUR_ID, address=address, id_conflict=lambda _: "running"
    )


def test_wan_pool_admits_only_servers_named_after_their_datacenter() -> None:
    admit = wan_admission()
    server = wan_tags(tags(is_server=True, dc="dc2"))
    assert admit([member("n1.dc2", server), member("n2.dc2", without_svcmesh(server))]) is None
    assert "'n1.dc2' is in a LAN pool" in admit([member("n1.dc2", tags(dc="dc2"))])
    consul_client = without_svcmesh(tags(dc="dc2"))
    assert admit([member("n1.dc2", consul_client)]) == "Member 'n1.dc2' is not a server"
    assert admit([member("n1.dc2", {**server, "port": "x"})]) == "Member 'n1.dc2' is not a server"
    assert admit([member("n1.dc1", server)]) == (
        "Member 'n1.dc1' is not named after its datacenter"
    )
    assert admit([member("n1.dc2", server | {"role": "node"})]) == "Member 'n1.dc2' is not a server"
    left = member("old", tags(), MemberStatus.LEFT)
    assert admit([left]) is None


def test_wan_pool_rejects_a_duplicate_node_id() -> None:
    admit = wan_admission()
    twin = wan_tags(tags(node_id=OUR_ID, is_server=True, dc="dc2"))
    assert admit([member("n1.dc2", twin)]) is not None
    assert admit([member("me.dc1", twin | {"dc": "dc1"})]) is None
    assert admit([member("n1.dc2", twin, MemberStatus.FAILED)]) is None
    # This server itself, before its datacenter was renamed.
    former = replace(member("me.dc2", twin), address=Address("127.0.0.1", 8302))
    assert admit([former]) is None


@pytest.mark.parametrize(
    ("its_tags", "target"),
    [
        ({"wan_join_port": "8302"}, "127.0.0.9:8302"),
        ({"wan_join_port": "8302", "wan_join_addr": "::5"}, "[::5]:8302"),
        ({"wan_join_port": "65535"}, "127.0.0.9:65535"),
        ({}, None),
        ({"wan_join_port": "0"}, None),
        ({"wan_join_port": "65536"}, None),
        ({"wan_join_port": "8302", "wan_join_addr": "example.com"}, None),
        ({"wan_join_port": "8302", "role": "node"}, None),
        ({"wan_join_port": "8302", "role": "node", "svcmesh_server": "1"}, "127.0.0.9:8302"),
    ],
)
def test_wan_join_target_is_derived_from_tags(its_tags: dict[str, str], target: str | None) -> None:
    assert wan_join_target(member("n1", {"role": "consul", "svcmesh": "1", **its_tags})) == target


def test_local_datacenter_and_plain_serf_members_are_admitted() -> None:
    assert admission()([member("n2", tags()), member("serf", {"role": "db"})]) is None


def test_member_of_a_different_datacenter_is_rejected() -> None:
    refusal = admission()([member("n2", tags()), member("n3", tags(dc="dc2"))])
    assert refusal is not None
    assert "'n3' part of wrong datacenter 'dc2'" in refusal


def test_pool_is_refused_as_a_whole_only_if_it_belongs_to_another_datacenter():
    local, foreign = member("n2", tags()), member("n3", {**tags(), "dc": "dc2"})
    serf_agent = member("n4", {})
    assert "'n3' part of wrong datacenter 'dc2'" in admission().admit_pool([serf_agent, foreign])
    for pool in ([], [serf_agent], [local], [foreign, local]):
        assert admission().admit_pool(pool) is None


def test_live_member_with_a_duplicate_node_id_is_rejected() -> None:
    twin = tags(node_id=OUR_ID)
    assert admission()([member("twin", twin)]) is not None
    assert admission()([member("me", twin)]) is None
    assert admission()([member("me-before-renaming", twin, MemberStatus.FAILED)]) is None
    assert admission()([member("me-before-renaming", {**twin, "away": "10"})]) is None


def test_consul_server_is_rejected_by_servers_but_not_by_clients() -> None:
    consul = member("consul", without_svcmesh(tags(is_server=True)))
    refusal = admission(is_server=True)([consul])
    assert refusal is not None
    assert "-server" in refusal
    assert admission()([consul]) is None
    assert admission(is_server=True)([member("n2", tags(is_server=True))]) is None


def test_own_node_id_at_own_address_is_admitted_as_a_former_name() -> None:
    former = replace(member("before", tags(node_id=OUR_ID)), address=Address("127.0.0.1", 8301))
    assert admission()([former]) is None


@pytest.mark.parametrize(
    ("name", "changed", "status", "reason"),
    [
        ("n.dc1", {"raft_vsn": "3"}, ALIVE, "is in the WAN pool"),
        ("n.dc1", {"raft_vsn": "3", "svcmesh": None}, ALIVE, None),
        ("n.dc1", {}, ALIVE, None),
        ("n", {"raft_vsn": "3"}, ALIVE, None),
        ("n", {"segment": "alpha"}, ALIVE, "part of segment"),
        ("n", {"dc": "dc2"}, LEFT, None),
        ("n", {"svcmesh": None}, ALIVE, None),
    ],
)
def test_lan_pool_rejects_only_current_members_of_another_pool(name, changed, status, reason):
    refusal = admission(is_server=True)([client(name, status, **changed)])
    assert reason in refusal if reason else refusal is None


def test_only_servers_of_supported_releases_are_hubs():
    releases = "1.4.0", "1.11.3", "2.0.0"
    assert [is_hub({"role": "consul", "svcmesh": one}) for one in releases] == [False, False, True]
    assert not is_hub({"role": "node", "svcmesh": "1.9.0"})


def test_store_tag_with_an_invalid_version_is_ignored():
    assert StoreTag.unpack("99999:a") == StoreTag(99999, "a")
    assert {StoreTag.unpack(f"{version}:a") for version in ("100000", "\u0663", "x")} == {
        StoreTag()
    }
