"""Gossip pool state that persists across restarts."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from gossip.serf.events import (
    Member,
    MemberStatus,
)
from gossip.serf.lamport import LamportTimes
from gossip.serf.removals import Cause, Removal, Removals
from gossip.swim.extensions.history import Reason, StateChange, Step
from gossip.types import Address, Incarnation, LamportTime, MemberName, Peer
from svcmesh.cluster.common.peers import (
    LAN_FILES,
    UNKNOWN_PEERS,
    PoolState,
    unpack_clocks,
    unpack_peers,
)
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.loop.time_slicing import run_sliced
from tests.support import virtual
from tests.svcmesh.cluster.scripted_gossip import (
    peers_file,
)

PEERS = [
    Peer(MemberName("n1"), Address("127.0.0.1", 8301)),
    Peer(MemberName("\udcff\x1b"), Address("::1", 8301)),
]
CLOCKS = LamportTimes(LamportTime(1), LamportTime(2), LamportTime(3))


def pool_state(data_dir: DataDir, *, rejoins: bool = False) -> PoolState:
    return PoolState(
        data_dir,
        LAN_FILES,
        incarnation=Incarnation(1),
        rejoin_after_leave=rejoins,
        note_change=lambda: None,
    )


class KnownPool:
    """A fake `Gossip` with fixed peers and the given failed members."""

    clocks = CLOCKS

    def __init__(self, *failed: str) -> None:
        step = StateChange(1.0, Step.FAILED, MemberName("n1"), Reason.REFUSED, Incarnation(1))
        self.known = {MemberName(name): [(1.5, step)] for name in failed}
        self.accusation_count = len(failed)
        self.reconciler = SimpleNamespace(removals=Removals(), is_in_use=False)
        for key, name in enumerate(failed):
            self.reconciler.removals.add(Removal(key, f"former-{name}", 1, Cause.PRUNED), at=0)

    def peers(self) -> list[Peer]:
        return PEERS

    def identities(self):
        return {peer.name: f"id-{peer.name}" for peer in PEERS}

    def accused(self, most: int) -> list[MemberName]:
        return [*self.known][:most]

    def accusations(self, name: MemberName) -> list[tuple[float, StateChange]]:
        return self.known[name]

    def recall(self, name: MemberName, steps: list[tuple[float, StateChange]]) -> None:
        self.known[name] = steps

    def failed(self) -> list[tuple[Member, float]]:
        at, tags, incarnation = Address("::1", 1), {"id": "x"}, Incarnation(1)
        return [
            (Member(name, at, tags, MemberStatus.FAILED, incarnation, b"\1"), 2.5)
            for name in self.known
        ]

    def recall_failed(self, failed: list[tuple[Member, float]]) -> None:
        self.recalled = failed


def follow(state, pool):
    async def in_event_loop():
        state.follow(pool)

    virtual.run(in_event_loop())


def planned(state, *, has_left):
    return virtual.run(run_sliced(state.plan(has_left=has_left)))


def run_once(root: Path, *failed: str, has_left: bool) -> None:
    """Persist the state of a run with these failed members."""
    data_dir = DataDir(root)
    state = pool_state(data_dir)
    follow(state, pool := KnownPool(*failed))
    pool.reconciler.is_in_use = True
    data_dir.commit(planned(state, has_left=has_left))
    data_dir.close()


@pytest.mark.parametrize(
    ("has_left", "rejoins", "looks_for"),
    [(False, False, PEERS), (True, False, []), (True, True, PEERS)],
)
def test_known_peers_are_restored_unless_the_agent_left(
    tmp_path: Path, has_left: bool, rejoins: bool, looks_for: list[Peer]
) -> None:
    run_once(tmp_path, has_left=has_left)
    state = pool_state(DataDir(tmp_path), rejoins=rejoins)
    assert state.known_peers == looks_for
    assert state.former_names == [peer.name for peer in PEERS]
    assert state.clocks == CLOCKS
    assert state.replays == bool(looks_for)


def test_failed_members_and_suspicion_history_survive_a_restart(tmp_path: Path) -> None:
    run_once(tmp_path, "n2", "\udcff", has_left=False)
    pool = KnownPool()
    follow(pool_state(DataDir(tmp_path)), pool)
    assert pool.known == {"n2": KnownPool("n2").known[MemberName("n2")]}
    assert pool.recalled == KnownPool("n2").failed()
    assert [removal.name for removal, _ in pool.reconciler.removals] == ["former-n2"]
    assert pool.reconciler.is_in_use


@pytest.mark.parametrize(
    "peers", [b"[]", b'{"peers": ["127.0.0.1:8301"]}', b'{"peers": [{"name": "n", "host": "x"}]}']
)
def test_malformed_peers_file_still_shows_that_there_was_a_cluster(
    tmp_path: Path, peers: bytes
) -> None:
    data_dir = DataDir(tmp_path)
    (tmp_path / "serf" / "peers.json").write_bytes(peers)
    assert pool_state(data_dir).known_peers == []
    assert "serf/peers.json" in data_dir.warnings[0]
    # The next run must not take this agent for a new one either.
    assert pool_state(data_dir).servers == {UNKNOWN_PEERS}


def test_every_peer_may_be_a_server_if_the_file_lists_no_servers(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    data_dir.commit({LAN_FILES.peers: b'{"peers": [{"name": "n", "host": "::1", "port": 1}]}'})
    assert pool_state(data_dir).servers == {"n"}


def test_peer_whose_address_this_agent_now_has_is_dialed_at_the_former_one(tmp_path: Path) -> None:
    former, data_dir = Address("10.0.0.9", 8301), DataDir(tmp_path)
    state = pool_state(data_dir)
    follow(state, KnownPool())
    state.note_joined(former)
    data_dir.commit(planned(state, has_left=False))
    data_dir.close()
    state = pool_state(DataDir(tmp_path))
    assert state.peers_to_dial(former) == PEERS
    assert state.peers_to_dial(PEERS[0].address) == [Peer(PEERS[0].name, former), *PEERS[1:]]


@pytest.mark.parametrize(
    "field",
    [
        {"peers": {}},
        {"servers": "n"},
        {"undialed": ["n", 1]},
        {"ids": []},
        {"ids": {"a": "1", "b": 2}},
    ],
)
def test_peers_file_with_a_field_of_the_wrong_type_is_rejected(field):
    with pytest.raises(ValueError, match="expected"):
        unpack_peers(json.dumps({"peers": []} | field))


def test_clocks_file_needs_three_unsigned_integers():
    zeros = {"member": 0, "event": 0, "query": 0}
    assert unpack_clocks(json.dumps(zeros)) == (0, 0, 0)
    for content in [], zeros | {"event": -1}, zeros | {"event": 1.5}:
        with pytest.raises(ValueError, match="expected"):
            unpack_clocks(json.dumps(content))


def test_new_agent_does_not_replay_events():
    assert not pool_state(DataDir(None)).replays


def test_peer_keeps_its_address_if_the_agents_former_one_is_unknown():
    data_dir = DataDir(None)
    data_dir.commit({LAN_FILES.peers: peers_file("n"), LAN_FILES.address: b"[]"})
    state = pool_state(data_dir)
    assert state.peers_to_dial(state.known_peers[0].address) == state.known_peers
    assert LAN_FILES.address in data_dir.warnings[0]
