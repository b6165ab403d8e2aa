"""The decisions of `ClusterGuard`. `test_unrelated_clusters.py` has them in whole clusters.

A server is written as `NUMBER:CLUSTER`, or `NUMBER:CLUSTER:FORMER`. This agent has the number 9.
"""

import asyncio
from unittest.mock import MagicMock

import pytest

from gossip.serf.events import Member, MemberStatus
from gossip.types import Address, Incarnation, MemberName
from svcmesh.cluster.common.joining import SEARCH_S, STILL_SEARCHING
from svcmesh.cluster.lan.cluster_guard import CLUSTER_IDS_MAX, JOIN_S, REPORT_S, ClusterGuard
from tests.support.virtual import in_virtual_time


def servers(text: str) -> list[Member]:
    """Parse servers. One that starts with "-" has failed, and one with "@" is in dc2."""
    found = []
    for word in text.split():
        number, _, lineage = word.lstrip("-@").partition(":")
        tags = {"role": "consul", "svcmesh": "1.5.0", "id": number, "store": f"1:{lineage}"}
        tags["dc"] = "dc2" if word[0] == "@" else "dc1"
        status = MemberStatus.FAILED if word[0] == "-" else MemberStatus.ALIVE
        address = Address(f"10.0.0.{number}", 8301)
        found.append(Member(MemberName(number), address, tags, status, Incarnation(1), bytes(6)))
    return found


class Agent:
    def __init__(self, own: str = "", remembered: str = "", *, is_dev: bool = False) -> None:
        self.catalog, self.on_moved = MagicMock(cluster_ids=tuple(remembered)), MagicMock()
        self._servers = servers(own)
        self.remembered_servers, self.join_checks = [Address("10.0.0.1", 8301)], []
        self.guard = ClusterGuard(
            self.catalog,
            lambda: self._servers,
            address=Address("10.0.0.9", 8301),
            datacenter="dc1",
            is_dev=is_dev,
            on_moved=self.on_moved,
            remembered_servers=lambda: self.remembered_servers,
            check_join_addresses=self.join_checks.append,
        )

    def meet(self, offered: str, *, is_reconnect: bool = False) -> str:
        reason = self.guard.admit_pool(servers(offered), is_reconnect)
        return {None: "admit", STILL_SEARCHING: "wait"}.get(reason, "refuse")

    def see(self, own: str) -> None:
        self._servers = servers(own)
        for server in self._servers:
            self.guard.note_server(server)


@in_virtual_time
@pytest.mark.parametrize(
    ("own", "remembered", "offered", "join", "redial"),
    [
        ("1:a", "a", "2:a", "admit", "admit"),
        ("1:a", "a", "2:b", "refuse", "refuse"),
        ("1:a", "a", "2:b:a", "admit", "admit"),
        ("1:b:a", "b", "2:a", "admit", "admit"),
        ("1:a", "a", "2: -3:b @4:b 9:b", "admit", "admit"),
        ("1:a", "a", "1:b", "admit", "admit"),
        ("1:a 3:", "a", "1:b", "admit", "admit"),
        ("1:a 2:a", "a", "1:b", "refuse", "refuse"),
        ("", "", "2:b", "admit", "admit"),
        ("", "a", "", "admit", "admit"),
        ("", "a", "2:a", "admit", "admit"),
        ("", "a", "2:b:a", "admit", "admit"),
        ("", "a", "2:b", "wait", "refuse"),
        ("-1:a 3:", "a", "2:b", "wait", "refuse"),
    ],
)
async def test_pool(own: str, remembered: str, offered: str, join: str, redial: str) -> None:
    agent = Agent(own, remembered)
    assert (agent.meet(offered), bool(agent.guard.warnings())) == (join, join == "refuse")
    assert Agent(own, remembered).meet(offered, is_reconnect=True) == redial
    assert Agent(own, remembered, is_dev=True).meet(offered) == "admit"


@in_virtual_time
@pytest.mark.parametrize(
    ("own", "offered", "is_admitted"),
    [("1:a", "2:a", True), ("1:a", "2:b", False), ("1:a", "1:b", True), ("-1:a", "2:b", True)],
)
async def test_member(own: str, offered: str, is_admitted: bool) -> None:
    assert (Agent(own).guard.admit_member(*servers(offered)) is None) is is_admitted


@in_virtual_time
async def test_each_search_for_the_remembered_cluster_begins_when_another_is_found() -> None:
    agent = Agent(remembered="a")
    for _ in range(2):
        await asyncio.sleep(10 * SEARCH_S)
        assert agent.meet("2:b") == "wait"
        agent.see("-1:a")
        await asyncio.sleep(SEARCH_S - 0.1)
        assert agent.meet("2:b") == "wait"
        await asyncio.sleep(0.2)
        assert agent.meet("2:b") == "admit"
        agent.see("1:a")
        agent.see("-1:a")


@in_virtual_time
async def test_explicit_join_does_not_wait_for_the_remembered_cluster() -> None:
    agent = Agent(remembered="a")
    agent.guard.allow_move()
    assert agent.meet("2:b") == "admit"


@in_virtual_time
async def test_admitted_pool_keeps_others_out_until_gossip_should_have_listed_it() -> None:
    agent = Agent()
    assert [agent.meet("1:a"), agent.meet("2:b")] == ["admit", "refuse"]
    await asyncio.sleep(JOIN_S + 1)
    assert agent.meet("2:b") == "admit"


@in_virtual_time
@pytest.mark.parametrize(
    ("own", "wait_s", "is_reported"),
    [
        ("1:a", REPORT_S - 1, True),
        ("1:a", REPORT_S + 1, False),
        ("3:b", 0, False),
        ("1:a 2:", 0, False),
    ],
)
async def test_refusal_is_reported_until_it_is_outdated(
    own: str, wait_s: float, is_reported: bool
) -> None:
    agent = Agent("1:a")
    agent.meet("2:b")
    agent.see(own)
    await asyncio.sleep(wait_s)
    assert bool(agent.guard.warnings()) is is_reported


@in_virtual_time
@pytest.mark.parametrize(
    ("own", "cluster_ids", "has_moved", "keeps_records"),
    [
        ("1:a", "a", False, False),
        ("1:b:a", "ba", False, False),
        ("1:b", "b", True, False),
        ("9:b", "b", True, True),
        ("9: 1:b", "b", True, False),
        ("9: 1:", "", False, True),
        ("9:", "", False, False),
        ("1: 2:", "", False, False),
    ],
)
async def test_report_to_the_catalog(
    own: str, cluster_ids: str, has_moved: bool, keeps_records: bool
) -> None:
    agent = Agent(remembered="a")
    agent.see(own)
    agent.catalog.note_cluster.assert_called_with(tuple(cluster_ids), has_servers="1:" in own)
    assert agent.on_moved.call_count == has_moved
    assert agent.catalog.keep_saved_records.called is keeps_records


@in_virtual_time
@pytest.mark.parametrize("cluster_id", ["a", ""])
async def test_admitted_pool_is_reported_at_once_and_withdrawn_if_gossip_never_lists_it(
    cluster_id: str,
) -> None:
    agent = Agent()
    agent.meet(f"1:{cluster_id}")
    await asyncio.sleep(0.001)
    agent.catalog.note_cluster.assert_called_with(tuple(cluster_id), has_servers=True)
    # A pool without servers does not extend the wait.
    await asyncio.sleep(JOIN_S - 1)
    agent.meet("")
    await asyncio.sleep(2)
    agent.catalog.note_cluster.assert_called_with((), has_servers=False)


@in_virtual_time
async def test_admitted_server_stops_counting_as_live_once_gossip_reports_its_failure() -> None:
    agent = Agent()
    agent.meet("1:a")
    agent.see("-1:a")
    assert agent.meet("2:b") == "admit"


@in_virtual_time
async def test_closed_guard_reports_nothing() -> None:
    agent = Agent()
    agent.meet("1:a")
    agent.guard.close()
    await asyncio.sleep(2 * JOIN_S)
    agent.catalog.note_cluster.assert_not_called()


@in_virtual_time
@pytest.mark.parametrize(("seen", "has_moved"), [("1: 1:b 1:b 1:c", True), ("1:a 1:b", False)])
async def test_move_is_reported_only_for_the_first_cluster_seen_after_startup(
    seen: str, has_moved: bool
) -> None:
    agent = Agent(remembered="a")
    for server in seen.split():
        agent.see(server)
    assert agent.on_moved.call_count == has_moved


@in_virtual_time
async def test_report_lists_current_clusters_first_and_is_bounded() -> None:
    agent = Agent()
    agent.see(" ".join(f"{number}:{number}:former" for number in range(10, 11 + CLUSTER_IDS_MAX)))
    expected = tuple(map(str, range(10, 10 + CLUSTER_IDS_MAX)))
    agent.catalog.note_cluster.assert_called_with(expected, has_servers=True)


@in_virtual_time
async def test_rejection_names_a_server_of_the_rejected_cluster() -> None:
    assert "10.0.0.3" in Agent("1:a").guard.admit_pool(servers("2: 3:b"), False)


@in_virtual_time
@pytest.mark.parametrize(
    ("name", "tags"), [("2", {"role": "node"}), ("2.dc1", {"raft_vsn": "3"})], ids=["client", "WAN"]
)
async def test_only_lan_servers_identify_a_cluster(name: str, tags: dict[str, str]) -> None:
    (server,) = servers("2:b")
    member = Member(name, server.address, server.tags | tags, server.status, 1, bytes(6))
    guard = Agent("1:a").guard
    assert (guard.admit_member(member), guard.admit_pool([member], False)) == (None, None)


@in_virtual_time
@pytest.mark.parametrize("is_reconnect", [False, True])
async def test_remembered_cluster_excludes_other_clusters_as_soon_as_it_is_admitted(
    is_reconnect: bool,
) -> None:
    agent = Agent(remembered="a")
    assert [agent.meet("1:a", is_reconnect=is_reconnect), agent.meet("2:b")] == ["admit", "refuse"]


@in_virtual_time
async def test_repeated_rejection_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    agent = Agent("1:a")
    for _ in range(3):
        agent.meet("2:b")
    assert [record.levelname for record in caplog.records] == ["ERROR"]


@in_virtual_time
@pytest.mark.parametrize(
    ("others", "offered", "verdict"),
    [
        ([], "1:b", "admit"),
        ([], "-1:b 2:b", "wait"),
        ([2], "1:b", "wait"),
        ([2], "1:b 2:b", "admit"),
        ([9], "1:b", "admit"),
        ([None], "1:b", "wait"),
    ],
)
async def test_search_ends_once_no_remembered_server_can_return(others, offered, verdict):
    agent = Agent(remembered="a")
    agent.remembered_servers += [one and Address(f"10.0.0.{one}", 8301) for one in others]
    assert agent.meet(offered) == "wait"
    for end_search in agent.join_checks:
        end_search()
    assert agent.meet(offered) == verdict


@in_virtual_time
async def test_check_that_finds_the_remembered_cluster_does_not_shorten_the_next_search():
    agent = Agent(remembered="a")
    agent.meet("1:b")
    agent.see("2:a")
    agent.join_checks[0]()
    agent.see("-2:a")
    assert agent.meet("1:b") == "wait"
