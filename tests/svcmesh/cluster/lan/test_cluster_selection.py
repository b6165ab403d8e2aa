"""An agent uses the servers of one Raft cluster, and moves to the cluster that replaces it."""

from svcmesh.cluster.lan.cluster_selection import SelectedCluster
from svcmesh.cluster.lan.tags import StoreTag

G, H = "group-g", "group-h"
OLDER = StoreTag()
"""The tag of a version that predates cluster IDs."""
BLANK, UNNAMED = StoreTag(1), StoreTag(1, "-")


def of(group: str, *former: str) -> StoreTag:
    return StoreTag(1, group, former)


def asked(followed: SelectedCluster, *dead: str, **servers: StoreTag) -> set[str]:
    return set(followed.choose(servers, [id_ for id_ in servers if id_ not in dead]))


def test_of_two_groups_the_larger_is_asked_at_first_and_then_the_same() -> None:
    followed = SelectedCluster()
    assert asked(followed, a=of(G), b=of(G), x=of(H)) == {"a", "b"}
    assert asked(followed, "b", a=of(G), b=of(G), x=of(H), y=of(H)) == {"a"}


def test_when_all_of_a_group_are_down_no_other_is_asked_in_its_place() -> None:
    followed = SelectedCluster()
    assert asked(followed, a=of(G)) == {"a"}
    assert asked(followed, "a", a=of(G), x=of(H)) == set()
    # The servers were removed and reaped.
    assert asked(followed, x=of(H)) == {"x"}


def test_a_successor_is_followed_though_servers_of_the_former_group_return() -> None:
    followed = SelectedCluster()
    assert asked(followed, a=of(G), b=of(G), c=of(G)) == {"a", "b", "c"}
    assert asked(followed, "b", "c", a=of(H, G), b=of(G), c=of(G)) == {"a"}
    assert asked(followed, a=of(H, G), b=of(G), c=of(G)) == {"a"}


def test_a_server_that_goes_on_alone_beside_the_rest_of_its_group_is_not_followed() -> None:
    followed = SelectedCluster()
    assert asked(followed, a=of(G), b=of(G), c=of(G)) == {"a", "b", "c"}
    assert asked(followed, a=of(H, G), b=of(G), c=of(G)) == {"b", "c"}


def test_servers_that_were_founded_anew_are_followed() -> None:
    followed = SelectedCluster()
    assert asked(followed, a=of(G), b=of(G)) == {"a", "b"}
    assert asked(followed, "b", a=of(H), b=of(G), x=of("group-x"), y=of("group-x")) == {"a"}


def test_servers_from_before_groups_had_names_are_followed_when_they_get_one() -> None:
    followed = SelectedCluster()
    assert asked(followed, a=OLDER, b=OLDER, c=OLDER) == {"a", "b", "c"}
    assert asked(followed, a=UNNAMED, b=OLDER, c=BLANK) == {"a", "b"}
    assert asked(followed, a=of(G), b=UNNAMED, x=of(H), y=of(H)) == {"a"}


def test_servers_that_have_no_group_yet_are_asked_where_there_is_none() -> None:
    followed = SelectedCluster()
    assert asked(followed, a=BLANK, b=BLANK) == {"a", "b"}
    assert asked(followed, a=of(G), b=BLANK) == {"a"}
    assert asked(followed, "a", a=of(G), b=BLANK) == set()
