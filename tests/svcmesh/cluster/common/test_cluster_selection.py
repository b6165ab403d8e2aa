"""An agent uses the servers of one Raft cluster, and moves to the cluster that replaces it."""

from svcmesh.cluster.common.cluster_selection import SelectedCluster
from svcmesh.cluster.common.tags import StoreTag
from tests.support.builders import new_selected_cluster

G, H = "group-g", "group-h"
"""The tag of a version that predates cluster IDs."""
BLANK, UNNAMED = StoreTag(1), StoreTag(1, "-")


def of(group: str, *former: str) -> StoreTag:
    return StoreTag(1, group, former)


def selected(selection: SelectedCluster, *dead: str, **servers: StoreTag) -> set[str]:
    return set(selection.choose(servers, [id_ for id_ in servers if id_ not in dead]))


def test_larger_cluster_is_selected_and_kept() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G), x=of(H)) == {"a", "b"}
    assert selected(followed, "b", a=of(G), b=of(G), x=of(H), y=of(H)) == {"a"}


def test_failed_cluster_is_not_replaced_by_an_unrelated_one() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G)) == {"a"}
    assert selected(followed, "a", a=of(G), x=of(H)) == set()
    # The servers were removed and reaped.
    assert selected(followed, x=of(H)) == {"x"}


def test_recovered_cluster_is_kept_when_old_servers_return() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G), c=of(G)) == {"a", "b", "c"}
    assert selected(followed, "b", "c", a=of(H, G), b=of(G), c=of(G)) == {"a"}
    assert selected(followed, a=of(H, G), b=of(G), c=of(G)) == {"a"}


def test_restarted_agent_stays_with_the_recovered_cluster() -> None:
    saved: list[str] = []
    assert selected(SelectedCluster(G, saved.append), "b", "c", a=of(H, G), b=of(G), c=of(G))
    assert selected(SelectedCluster(H, saved.append), a=of(H, G), b=of(G), c=of(G)) == {"a"}
    assert saved == [H]


def test_saved_cluster_without_a_live_server_is_not_waited_for() -> None:
    assert selected(new_selected_cluster(saved=G), "a", a=of(G), x=of(H)) == {"x"}


def test_nothing_is_saved_while_the_servers_have_no_cluster_id() -> None:
    saved: list[str] = []
    assert selected(SelectedCluster("", saved.append), a=UNNAMED, b=UNNAMED) == {"a", "b"}
    assert saved == []


def test_recovered_server_is_ignored_while_most_of_its_old_cluster_is_alive() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G), c=of(G)) == {"a", "b", "c"}
    assert selected(followed, a=of(H, G), b=of(G), c=of(G)) == {"b", "c"}


def test_rebootstrapped_servers_stay_selected() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G)) == {"a", "b"}
    assert selected(followed, "b", a=of(H), b=of(G), x=of("group-x"), y=of("group-x")) == {"a"}


def test_servers_stay_selected_when_they_receive_a_cluster_id() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=UNNAMED, b=UNNAMED, c=UNNAMED) == {"a", "b", "c"}
    assert selected(followed, a=UNNAMED, b=UNNAMED, c=BLANK) == {"a", "b"}
    assert selected(followed, a=of(G), b=UNNAMED, x=of(H), y=of(H)) == {"a"}


def test_servers_without_a_cluster_are_used_only_until_one_is_selected() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=BLANK, b=BLANK) == {"a", "b"}
    assert selected(followed, a=of(G), b=BLANK) == {"a"}
    assert selected(followed, "a", a=of(G), b=BLANK) == set()


def test_recovered_cluster_is_selected_once_it_has_as_many_live_servers_as_the_old_one() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G)) == {"a", "b"}
    assert selected(followed, a=of(H, G), b=of(G), x=of("x"), y=of("x")) == {"a"}


def test_one_large_enough_successor_replaces_the_old_cluster() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G)) == {"a", "b"}
    assert selected(followed, a=of(G), b=of(G), c=of(H, G), d=of(H, G), e=of("x", G)) == {"c", "d"}


def test_selected_cluster_is_kept_when_most_of_its_servers_are_bootstrapped_again() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G), c=of(G)) == {"a", "b", "c"}
    assert selected(followed, a=of(H), b=of(H), c=of(G)) == {"c"}


def test_servers_of_another_cluster_are_not_followed_when_the_selected_one_fails() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), x=of(H)) == {"a"}
    assert selected(followed, "a", a=of(G), x=of(H)) == set()


def test_first_server_with_a_cluster_id_is_preferred_to_a_majority_without_one() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=UNNAMED, b=UNNAMED, c=UNNAMED) == {"a", "b", "c"}
    assert selected(followed, a=of(G), b=UNNAMED, c=UNNAMED) == {"a"}


def test_saved_cluster_does_not_replace_a_later_selection() -> None:
    followed = new_selected_cluster(saved=G)
    assert selected(followed, a=UNNAMED) == {"a"}
    assert selected(followed, a=UNNAMED, x=of(G)) == {"a"}


def test_first_selection_ignores_servers_without_a_cluster() -> None:
    assert selected(new_selected_cluster(), a=BLANK, b=BLANK, x=of(H)) == {"x"}


def test_each_newly_selected_cluster_is_saved_once() -> None:
    saved: list[str] = []
    followed = SelectedCluster("", saved.append)
    for tag in of(G), of(G), of(H, G), of(H, G):
        selected(followed, a=tag)
    assert saved == [G, H]


def test_selection_is_kept_while_its_servers_are_down() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G)) == {"a"}
    for _ in range(2):
        assert selected(followed, "a", a=of(G), x=of(H)) == set()


def test_cluster_is_a_successor_if_any_of_its_servers_names_the_selected_one() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G)) == {"a"}
    assert selected(followed, "a", a=of(G), x=of(H, G), y=of(H)) == {"x", "y"}


def test_larger_cluster_is_selected_if_the_servers_are_bootstrapped_into_two() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G)) == {"a", "b"}
    assert selected(followed, a=of(H), b=of("x"), c=of("x")) == {"b", "c"}


def test_restart_of_an_old_server_does_not_select_the_recovered_cluster() -> None:
    followed, servers = new_selected_cluster(), {"a": of(H, G), "b": of(G), "c": of(G)}
    assert selected(followed, **servers) == {"b", "c"}
    assert selected(followed, "b", **servers) == {"c"}
    assert selected(followed, "a", "b", **servers) == {"c"}
    assert selected(followed, "b", **servers) == {"c"}
    assert selected(followed, "b", "c", **servers) == {"a"}


def test_servers_that_failed_before_a_recovery_do_not_count_against_it() -> None:
    followed = new_selected_cluster()
    assert selected(followed, a=of(G), b=of(G), c=of(G)) == {"a", "b", "c"}
    assert selected(followed, "c", a=of(H, G), b=of(G), c=of(G)) == {"a"}


def test_size_of_the_former_cluster_does_not_count_against_a_second_recovery() -> None:
    followed = new_selected_cluster()
    servers = {"a": of(H, G), "b": of(G), "c": of(G), "x": of("x", G, H)}
    assert selected(followed, "x", **servers) == {"b", "c"}
    assert selected(followed, "b", "c", "x", **servers) == {"a"}
    assert selected(followed, "b", "c", **servers) == {"x"}
