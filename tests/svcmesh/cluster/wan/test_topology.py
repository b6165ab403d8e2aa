import contextlib
from math import inf
from unittest.mock import AsyncMock

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.serf.events import (
    Member,
    MemberStatus,
)
from gossip.types import Address, Incarnation, MemberName
from gossip.wire.messages import Coordinate
from svcmesh.cluster.wan.topology import (
    DcPlace,
    DcServer,
    ListPlaces,
    all_places,
    datacenters_by_distance,
    nearest_first,
    places,
    wan_servers,
    with_measured_distances,
)
from svcmesh.errors import DecodeError


def at(seconds: float) -> Coordinate:
    return Coordinate((seconds, 0, 0, 0, 0, 0, 0, 0), 1.0, 0.0, 0.0)


def member(
    name: str,
    status: MemberStatus = MemberStatus.ALIVE,
    *,
    node_id: str = "",
    incarnation: int = 1,
    port: str = "8300",
    role: str = "consul",
) -> Member:
    tags = {"role": role, "dc": name.rpartition(".")[2], "id": node_id or name, "port": port}
    return Member(
        MemberName(name),
        Address("10.0.0.1", 8302),
        {**tags, "svcmesh": "1"},
        status,
        Incarnation(incarnation),
        bytes(6),
    )


def servers(*members: Member, distances: dict[str, float] | None = None) -> list[DcServer]:
    """Return the members as servers at the given distances from this agent."""
    where = {name: at(distance) for name, distance in (distances or {}).items()}
    return wan_servers(members, where.get, here=at(0.0))


def test_server_has_its_node_name_and_rpc_address() -> None:
    (found,) = servers(member("n1.dc2", port="8400"))
    assert (found.name, found.datacenter, found.address) == ("n1", "dc2", ("10.0.0.1", 8400))
    assert (found.is_alive, found.distance_s) == (True, inf)


@pytest.mark.parametrize(
    "one",
    [
        member("n1.dc2", MemberStatus.LEFT),
        member("n1.dc2", role="node"),
        member("n1.dc2", port="-1"),
        member("n1.dc2", port="99999"),
        member("n1.dc2", port="٣"),
    ],
)
def test_left_members_and_invalid_servers_are_skipped(one: Member) -> None:
    assert servers(one) == []


def test_servers_are_sorted_by_liveness_then_distance() -> None:
    found = servers(
        member("failed.dc2", MemberStatus.FAILED),
        member("unknown.dc2"),
        member("far.dc2"),
        member("near.dc2"),
        distances={"failed.dc2": 0.001, "far.dc2": 0.08, "near.dc2": 0.03},
    )
    assert [one.name for one in nearest_first(found)] == ["near", "far", "unknown", "failed"]


def test_datacenters_are_sorted_by_median_distance_with_local_first_and_lost_last() -> None:
    found = servers(
        member("a.far"),
        member("a.near"),
        member("b.near"),
        member("c.near"),
        member("a.own"),
        member("a.lost", MemberStatus.FAILED),
        member("a.unmeasured"),
        distances={
            "a.far": 0.08,
            "a.near": 0.01,
            "b.near": 0.02,
            "c.near": 0.9,
            "a.own": 0.05,
            "a.lost": 0.001,
        },
    )
    assert datacenters_by_distance(found, "own", {}) == ["own", "near", "far", "unmeasured", "lost"]


def test_local_datacenter_is_listed_without_any_server() -> None:
    assert datacenters_by_distance([], "own", {}) == ["own"]


def test_renamed_datacenter_is_listed_only_under_its_new_name() -> None:
    found = servers(
        member("n1.old", MemberStatus.FAILED, node_id="1"),
        member("n2.old", MemberStatus.FAILED, node_id="2"),
        member("n1.new", node_id="1"),
        member("n2.new", node_id="2"),
    )
    assert datacenters_by_distance(found, "own", {}) == ["own", "new"]


def test_renamed_server_moves_before_its_old_name_has_failed() -> None:
    found = servers(
        member("n1.old", node_id="1", incarnation=100),
        member("n1.new", node_id="1", incarnation=200),
        member("n2.old", node_id="2", incarnation=300),
    )
    assert datacenters_by_distance(found, "own", {}) == ["own", "new", "old"]
    assert [one.name for one in found] == ["n1", "n2"]


def test_places_omit_servers_without_coordinates() -> None:
    found = servers(member("b.dc2"), member("a.dc2"), member("c.dc2"), distances={"a.dc2": 1.0})
    assert places(found, ["dc1", "dc2"]) == [DcPlace("dc1", ()), DcPlace("dc2", (("a", at(1)),))]


def test_places_round_trip() -> None:
    sent = [DcPlace("dc1", (("n1", at(0.5)), ("n2", at(0.25)))), DcPlace("dc2", ())]
    assert ListPlaces.response_untrusted(msgpack.unpackb(msgpack.packb(sent))) == sent


@pytest.mark.parametrize(
    "value",
    [
        None,
        [["dc1"]],
        [[1, []]],
        [["dc1", [["n1", None]]]],
        [["dc1", [["n1", [[0.0] * 8, 1.0, 0.0]]]]],
        [["dc1", [["n1", [["x"] * 8, 1.0, 0.0, 0.0]]]]],
        [["dc1", [["n1", [[1e300] * 8, 1.0, 0.0, 0.0]]]]],
        [["dc1", [["n1", [[float("nan")] * 8, 1.0, 0.0, 0.0]]]]],
        [["dc1", [["n1", [[0.0] * 8, 1.0, 0.0, 0.0]], ["n2", [[1e300] * 8, 1.0, 0.0, 0.0]]]]],
        [["dc1", []]] * 5000,
    ],
)
def test_malformed_places_are_rejected(value: object) -> None:
    with pytest.raises(DecodeError):
        ListPlaces.response_untrusted(value)


@given(
    st.recursive(
        st.none() | st.text() | st.integers() | st.floats(),
        lambda inner: st.lists(inner, max_size=4),
    )
)
def test_arbitrary_value_decodes_or_raises_decode_error(value: object) -> None:
    with contextlib.suppress(DecodeError):
        ListPlaces.response_untrusted(value)


def test_measured_round_trip_replaces_the_estimate_however_short_it_is() -> None:
    estimates_s = {"s.own": 0.001, "s.young": 0.01, "s.near": 0.08, "s.unconnected": 0.05}
    measured_s = {"own": 0.002, "young": 0.09, "near": 0.001, "unconnected": 0.0, "new": 0.03}
    known = servers(*(member(f"s.{name}") for name in measured_s), distances=estimates_s)
    found = with_measured_distances(known, "own", lambda _, datacenter: measured_s[datacenter])
    assert datacenters_by_distance(found, "own", {}) == [
        "own",
        "near",
        "new",
        "unconnected",
        "young",
    ]
    assert found[0] == known[0]


@pytest.mark.parametrize(
    ("without_tag", "names"), [("", ["new"]), ("svcmesh", ["new", "old"]), ("id", ["new", "old"])]
)
def test_incarnations_identify_a_former_name_only_for_one_svcmesh_server(without_tag, names):
    members = member("new.dc2", node_id="1", incarnation=2), member("old.dc2", node_id="1")
    for one in members:
        one.tags.pop(without_tag, None)
    assert [one.name for one in servers(*members)] == names


def test_failed_and_unmeasured_servers_do_not_change_a_datacenters_rank() -> None:
    members = (
        member("a.near"),
        member("b.near", MemberStatus.FAILED),
        member("a.far"),
        member("a.new"),
    )
    known = servers(*members, distances={"a.near": 0.01, "a.far": 0.08})
    found = with_measured_distances(known, "own", lambda *_: 0.0)
    assert datacenters_by_distance(found, "own", {}) == ["own", "near", "far", "new"]


async def test_datacenters_that_run_consul_are_listed_last_and_once() -> None:
    found = await all_places(AsyncMock(return_value=[DcPlace("dc2", ())]), ["dc1", "dc2"])
    assert [place.name for place in found] == ["dc2", "dc1"]
