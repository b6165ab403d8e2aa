"""The items that a server reports to a peer with different hashes."""

from hypothesis import given
from hypothesis import strategies as st

from svcmesh.catalog.replica.digest import Digest, Item, item_value
from svcmesh.catalog.replica.entries import Origin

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
