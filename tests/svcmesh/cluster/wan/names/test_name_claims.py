"""Which cluster has a datacenter's name."""

import pytest

from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.wan.names.name_claims import CLAIMS_MAX, NameClaims
from svcmesh.cluster.wan.topology import DcServer


def server(word):
    """`A` is a live server of cluster a, and `a` a failed one. `BA` was recovered from a.

    `?` is a live server without a cluster ID.
    """
    group, *former = word.lower().strip("?") or [""]
    tag = StoreTag(1, group, tuple(former))
    return DcServer("dc1", word, word, (word, 8300), not word.islower(), True, 0.1, None, tag)


def resolve(claims, words, *, is_complete=True, has_unlisted=False):
    found = claims.resolve(
        "dc1", [*map(server, words.split())], is_complete=is_complete, has_unlisted=has_unlisted
    )
    return " ".join(one.name for one in found)


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        pytest.param("B; A A B", "B", id="a larger cluster appears"),
        pytest.param("A B ?", "", id="both are new"),
        pytest.param("A B; a B", "B", id="one of two new clusters fails"),
        pytest.param("A; a B", "B", id="rebuilt"),
        pytest.param("A; A B; a B; A B", "B", id="the replaced cluster returns"),
        pytest.param("A; ; B", "B", id="a retired name is reused"),
        pytest.param("A; a A B", "a A", id="one server is left"),
        pytest.param("A; a b", "a", id="both have failed"),
        pytest.param("A; b", "b", id="the replacement has failed"),
        pytest.param("A; A ? B", "A ?", id="a server has no cluster ID"),
        pytest.param("A ?", "A ?", id="a server of a new cluster has no ID"),
        pytest.param("A BA", "A BA", id="recovered"),
        pytest.param("A; A BA X; CB X", "CB", id="recovered twice"),
    ],
)
def test_name_belongs_to_one_cluster(history, expected):
    claims = NameClaims({})
    assert [resolve(claims, words) for words in history.split(";")][-1] == expected


def test_restarted_server_waits_for_the_saved_cluster_unless_it_is_known_to_have_failed():
    claims = NameClaims({"dc1": [("a",)]})
    results = [resolve(claims, words, is_complete=False) for words in ("B", "A B", "a B")]
    assert results == ["", "A", "B"]


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        pytest.param("a B", "a", id="outage"),
        pytest.param("a CB", "a", id="the rival has recovered its quorum"),
        pytest.param("a B ?", "a", id="the rival adds a server"),
        pytest.param("a B; A B", "A", id="the holder returns"),
        pytest.param("a B X", "X", id="rebuilt beside the rival"),
        pytest.param("a B X; a B x", "x", id="outage of the rebuilt cluster"),
        pytest.param("? B; X B", "X", id="the holder's only server lost its disk"),
        pytest.param("B; A B", "B", id="the holder was removed"),
    ],
)
def test_rival_gets_the_name_only_after_the_holder_is_removed(history, expected):
    claims = NameClaims({"dc1": [("a",), ("stopped",), ("b",)]})
    assert [resolve(claims, words) for words in history.split(";")][-1] == expected


def test_holder_keeps_the_name_after_its_failed_servers_are_reaped():
    assert resolve(NameClaims({"dc1": [("a",), ("b",)]}), "B", has_unlisted=True) == ""


def test_only_the_leave_of_the_holders_last_server_ends_a_claim():
    claims = NameClaims({"dc1": [("a",), ("b",)]})
    claims.release("dc1", (), [])
    for cluster in "abx":
        claims.release("dc1", (cluster,), [server("a")])
    assert resolve(claims, "a B") == "a"

    claims.release("dc1", ("a",), [server("B")])
    assert resolve(claims, "A B") == "B"


def test_cluster_that_answered_before_the_upgrade_answers_until_the_holder_returns():
    claims = NameClaims({"dc1": [("a",), ("b",)]}, yielded=[("a",)])
    assert [resolve(claims, words) for words in ("a B", "A B", "a B")] == ["B", "A", "a"]


def test_cluster_that_answered_before_the_upgrade_keeps_the_name_after_a_force_leave():
    claims = NameClaims({"dc1": [("a",), ("b",)]}, yielded=[("a",)])
    claims.release("dc1", ("a",), [server("B")])
    assert resolve(claims, "A B") == "B"


def test_stopped_rival_does_not_inherit_the_name():
    claims = NameClaims({"dc1": [("a",), ("stopped",), ("b",)]})
    claims.release("dc1", ("a",), [server("B")])
    assert claims.by_name["dc1"] == [("b",)]


def test_restarted_server_does_not_delay_a_new_name():
    assert resolve(NameClaims({}), "A", is_complete=False) == "A"


def test_claims_are_distinct_and_bounded():
    claims = NameClaims({"dc1": [("a",)]})
    rivals = [(str(number),) for number in range(CLAIMS_MAX)]
    claims.rank_last("dc1", [*rivals, ("a",)])
    assert claims.by_name["dc1"] == [("a",), *rivals[1:]]


def test_server_without_a_cluster_id_does_not_end_the_claim_of_a_failed_cluster():
    claims = NameClaims({"dc1": [("a",)]})
    assert [resolve(claims, words) for words in ("a ?", "A B")] == ["a ?", "A"]


def test_recovery_replaces_the_claim_in_its_place():
    claims = NameClaims({"dc1": [("a",), ("x",)]})
    resolve(claims, "BA")
    assert claims.by_name["dc1"] == [("b", "a"), ("x",)]
