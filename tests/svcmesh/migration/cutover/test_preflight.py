"""Precondition checks for the store cutover and rollback."""

from gossip.serf.events import Member, MemberStatus
from gossip.types import Address, Incarnation, MemberName
from svcmesh.migration.cutover.preflight import (
    agents_to_pause,
    consul_servers,
    missing_for_rollback,
    missing_hosts,
    missing_servers,
    missing_store,
    unknown,
)

COEXISTENCE_TAGS = {"role": "node", "svcmesh": "1", "counts": "0:"}


def member(name: str, status: MemberStatus = MemberStatus.ALIVE, **tags: str) -> Member:
    return Member(MemberName(name), Address("127.0.0.1", 1), tags, status, Incarnation(1), b"")


POOL = [
    member("h1", **COEXISTENCE_TAGS),
    member("h2", MemberStatus.FAILED, **COEXISTENCE_TAGS),
    member("h3", MemberStatus.LEFT, **COEXISTENCE_TAGS),
    member("h4", role="node"),
    member("h5", role="node", svcmesh="1"),
    member("s1", role="consul"),
]


def test_each_unready_host_is_reported_with_a_remedy() -> None:
    assert list(missing_hosts(POOL, ())) == [
        "h2 is down: start svcmesh there, or pass -without=h2 if the host is off",
        "h4 is still running Consul: run `svcmesh migrate host` there",
        "h5 is not in coexistence mode: set consul.servers there",
    ]


def test_consul_agent_can_be_left_out_only_after_it_has_failed() -> None:
    (early,) = missing_hosts(POOL, ("h2", "h4", "h5"))
    assert early.startswith("h4 is not listed as failed")
    failed = member("h4", MemberStatus.FAILED, role="node")
    assert list(missing_hosts([*POOL[:3], failed, *POOL[4:]], ("h2", "h4", "h5"))) == []


def test_all_alive_or_failed_svcmesh_agents_must_pause() -> None:
    assert agents_to_pause(POOL, ()) == ["h1", "h2", "h5"]
    assert agents_to_pause(POOL, ("h2",)) == ["h1", "h5"]


def test_consul_servers_need_an_address_and_a_waiting_command() -> None:
    assert consul_servers(POOL) == ["s1"]
    assert list(missing_servers(["s1"], ["s1"], ["s1"])) == []
    (nowhere, idle) = missing_servers(["s1"], [], [])
    assert nowhere.startswith("s1 is not in consul.servers")
    assert "`svcmesh migrate host`" in idle


def test_missing_svcmesh_servers_are_reported() -> None:
    first = member("h1", **COEXISTENCE_TAGS, svcmesh_server="1", id="1", expect="3", store="1")
    assert "set server and bootstrap_expect" in (missing_store(POOL) or "")
    assert "needs 3 servers" in (missing_store([*POOL, first]) or "")
    of_a_group = member("h2", **COEXISTENCE_TAGS, svcmesh_server="1", id="2", store="1:group")
    assert missing_store([first, of_a_group]) is None


def test_each_host_that_blocks_a_rollback_is_reported() -> None:
    down, unconfigured, consul, idle = missing_for_rollback(POOL, (), ["s2", "s3"], ["s3"])
    assert down.startswith("h2 is down: start svcmesh there, or pass -without=h2")
    assert unconfigured.startswith("h5 is no longer in coexistence mode: put the consul block back")
    assert consul.startswith("A Consul server is running on s1")
    assert "`svcmesh migrate host -back`" in idle
    assert idle.endswith("-without=s2")
    assert [*missing_for_rollback(POOL[:1], (), ["s3"], ["s3"])] == []


def test_unknown_name_in_without_is_reported() -> None:
    assert [*unknown(["h1", "h9"], ["h1"])] == [
        "h9 is not a cluster member: check the -without flag"
    ]
