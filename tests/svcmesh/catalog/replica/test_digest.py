"""The catalog hashes, and the items that a server reports to a peer with different ones."""

from hypothesis import given
from hypothesis import strategies as st

from svcmesh.catalog.replica.digest import RECENT_MAX, Digest, Item, bucket_of, item_value
from svcmesh.catalog.replica.entries import HASH_MASK, Origin

NAMES = [f"n{number}" for number in range(5000)]


def put(digest: Digest, name: str, version: int) -> None:
    digest.put(Item(False, name, 0), item_value(Origin(name, 1), version, 0))


def differing(server: Digest, peer: Digest) -> set[str]:
    return {item.node_id for item in server.differing(server.buckets, peer.buckets)}


def test_peer_that_is_behind_is_told_only_of_the_changed_hosts_among_5000():
    server, peer = Digest(), Digest()
    for name in NAMES:
        put(server, name, 1)
        put(peer, name, 1)
    assert differing(server, peer) == set()
    for name in NAMES[:600]:
        put(server, name, 2)
    for name in NAMES[:300]:
        put(peer, name, 2)
    assert differing(server, peer) == set(NAMES[300:600])


@given(st.lists(st.tuples(st.booleans(), st.sampled_from(NAMES[:300]), st.integers(0, 3))))
def test_every_item_that_the_peer_lacks_is_reported(changes):
    digests, versions = (Digest(), Digest()), ({}, {})
    differing(*digests)
    for side, name, version in changes:
        versions[side][name] = version
        put(digests[side], name, version) if version else digests[side].drop(Item(False, name, 0))
    held = {name for name, version in versions[0].items() if version}
    lacking = {name for name in held if versions[1].get(name) != versions[0][name]}
    assert lacking <= differing(*digests) <= held


def test_hashes_and_buckets_match_earlier_releases():
    assert item_value(Origin("n", 5), 7, 9) == 0x4B6868436B12AC78
    assert [bucket_of(item) for item in (Item(False, "a", 0), Item(True, "a", 5))] == [21, 117]


def test_hashes_are_the_sums_of_the_current_items():
    digest, kept, dropped = Digest(), Item(False, "a", 0), Item(True, "a", 5)
    for item, value in ((kept, 3), (dropped, 4), (kept, HASH_MASK)):
        digest.put(item, value)
    assert digest.total == sum(digest.buckets) & HASH_MASK == 3
    for _ in range(2):
        digest.drop(dropped)
    assert digest.total == sum(digest.buckets) == digest.buckets[bucket_of(kept)] == HASH_MASK
    assert [list(digest.items(bucket_of(item))) for item in (kept, dropped)] == [[kept], []]


def test_whole_bucket_is_reported_once_its_change_is_no_longer_among_the_recent_ones():
    server, peer = Digest(), Digest()
    buckets = {name: bucket_of(Item(False, name, 0)) for name in NAMES[:500]}
    neighbors = {name for name in buckets if buckets[name] == buckets["n0"]}
    for name in neighbors:
        put(server, name, 1)
        put(peer, name, 1)
    assert differing(server, peer) == set()
    put(server, "n0", 2)
    for _ in range(RECENT_MAX):
        put(server, "n0", 2)
        server.drop(Item(False, "absent", 0))
    assert differing(server, peer) == {"n0"}
    for version in range(RECENT_MAX):
        put(server, "busy", version)
    assert differing(server, peer) == neighbors | {"busy"} != {"n0", "busy"}


def test_dropped_item_is_not_reported():
    server, peer = Digest(), Digest()
    for digest in (server, peer):
        put(digest, "a", 1)
    assert differing(server, peer) == set()
    server.drop(Item(False, "a", 0))
    assert differing(server, peer) == set()
