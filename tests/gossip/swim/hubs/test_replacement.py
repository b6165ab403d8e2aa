"""Behind a firewall, each member checks for itself whether a replaced hub has joined its pool."""

import pytest

from gossip.swim.effects import OpenPushPull
from gossip.wire.messages import PushPull
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import ME, address, alive, node, of_type
from tests.gossip.swim.hubs.bench import HubBench

OLD, NEW = ({"hub": "", "id": identity} for identity in ("old", "new"))


def announce_new_hub(bench):
    """Repeat the alive message of a new host at m1's address. Return the resulting push/pulls."""
    bench.call(bench.swim.set_meta, encode_tags({"id": "local"}))
    bench.receive(alive(1, 2, tags=OLD))
    for _ in range(3):
        bench.receive(alive(1, 3, tags=NEW), address(1))
    return of_type(OpenPushPull, bench.run_for(2))


@pytest.mark.parametrize(("listed_id", "expected"), [("local", NEW), ("namesake", OLD)])
def test_new_hub_is_accepted_only_if_it_lists_the_local_host(listed_id, expected):
    bench = HubBench("o Hd")
    [pull] = announce_new_hub(bench)
    hub = node(1, 3)._replace(meta=encode_tags(NEW))
    listed = bench.table.get(ME).as_node()._replace(meta=encode_tags({"id": listed_id}))
    reply = PushPull(False, (hub, listed))
    effects = bench.call(bench.swim.handle_push_pull_reply, pull.stream_id, reply)
    assert bench.entry(1).meta == encode_tags(expected)
    assert bool(of_type(OpenPushPull, effects)) == (expected is NEW)


def test_new_hub_is_left_to_gossip_in_a_pool_without_dependents():
    assert announce_new_hub(HubBench("o Ho")) == []
