"""The first sync of an agent that needs seconds to merge the member list of its join."""

import pytest

from gossip.swim import push_pull, state_merge


@pytest.mark.parametrize("joins_at_start", [True, False])
def test_first_sync_waits_for_the_whole_member_list(cluster, monkeypatch, joins_at_start):
    s1, *_ = cluster.start("s1 c1 c2 c3")
    # Once the rumors have ended, the new agent learns of members only from the list.
    cluster.advance(20)
    [new] = cluster.add("c4", **({} if joins_at_start else {"retry_join": []}))
    monkeypatch.setattr(state_merge, "MERGE_BATCH_MAX", 1)
    monkeypatch.setattr(push_pull, "PAUSE_S", 1.5)
    new.start()
    if not joins_at_start:
        cluster.advance(1)
        new.begin("PUT", f"agent/join/{s1.ip}")
    cluster.log.lines.clear()
    cluster.advance(10)
    syncs = [line.partition("synced: ")[2] for line in cluster.log.lines if " c4 [" in line]
    assert [*filter(None, syncs)] == ["5 nodes"]


def test_starting_client_asks_a_server_whose_name_is_last_in_the_member_list(cluster, monkeypatch):
    _, c1, *_ = cluster.start("s1 c1 c2 c3")
    c1.register("web", 81)
    cluster.advance(20)
    [new] = cluster.add("c4")
    monkeypatch.setattr(state_merge, "MERGE_BATCH_MAX", 1)
    monkeypatch.setattr(push_pull, "PAUSE_S", 1.5)
    new.start()
    assert new.dns("web.service") == ("NOERROR", [81])
    assert len(new.members()) < 5
