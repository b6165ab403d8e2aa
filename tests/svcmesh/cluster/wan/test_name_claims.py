"""Which cluster has a datacenter's name."""

import pytest

from svcmesh.cluster.lan.tags import StoreTag
from svcmesh.cluster.wan.name_claims import CLAIMS_MAX, NameClaims
from svcmesh.cluster.wan.topology import DcServer


def server(word):
    """`A` is a live server of cluster a, and `a` a failed one. `BA` was recovered from a.

    `?` is a live server without a cluster ID.
    """
    group, *former = word.lower().strip("?") or [""]
    tag = StoreTag(1, group, tuple(former))
    return DcServer("dc1", word, word, (word, 8300), not word.islower(), True, 0.1, None, tag)


def resolve(claims, words, *, is_complete=True):
    found = claims.resolve("dc1", [*map(server, words.split())], is_complete=is_complete)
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


def test_known_rival_gives_the_name_back_until_the_last_server_of_the_first_has_left():
    claims = NameClaims({"dc1": [("a",)]})
    assert claims.unranked("dc1", [server("A"), server("B")]) == [("b",)]
    claims.rank_last("dc1", [("b",)])
    claims.release("dc1", (), [])
    claims.release("dc1", ("a",), [server("a")])
    assert [resolve(claims, words) for words in ("a B", "B", "A B")] == ["B", "B", "A"]

    claims.release("dc1", ("a",), [server("B")])
    assert resolve(claims, "A B") == "B"


def test_claims_are_distinct_and_bounded():
    claims = NameClaims({"dc1": [("a",)]})
    claims.rank_last("dc1", zip("abcdefgh"))
    assert claims.by_name["dc1"] == [*zip("abcdefgh"[:CLAIMS_MAX])]


def test_server_without_a_cluster_id_does_not_end_the_claim_of_a_failed_cluster():
    claims = NameClaims({"dc1": [("a",)]})
    assert [resolve(claims, words) for words in ("a ?", "A B")] == ["a ?", "A"]


def test_recovery_replaces_the_claim_in_its_place():
    claims = NameClaims({"dc1": [("a",), ("x",)]})
    resolve(claims, "BA")
    assert claims.by_name["dc1"] == [("b", "a"), ("x",)]
