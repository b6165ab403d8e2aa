"""Node name and ID conflicts: one agent holds each, and the others are notified and hidden."""

import weakref
from copy import deepcopy
from itertools import product
from random import Random

import pytest

from svcmesh.catalog.records import Kind, NodeId
from svcmesh.catalog.replica.changes import (
    IdentityContested,
    IdentityRestored,
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
)
from svcmesh.catalog.replica.identity import Bindings
from svcmesh.catalog.replica.messages import Contested
from svcmesh.catalog.replica.repair.sync_stages import Sync
from tests.svcmesh.catalog.replica.convergence_checker import assert_converged, converge
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster, scenario
from tests.svcmesh.catalog.replica.rows import service


def contests(agent: Agent) -> list[IdentityContested]:
    return [fact for fact in agent.facts if isinstance(fact, IdentityContested)]


def restorations(agent: Agent) -> int:
    return sum(isinstance(fact, IdentityRestored) for fact in agent.facts)


def two_agents(*, seed: int = 1) -> tuple[Cluster, Agent, Agent]:
    cluster = Cluster(seed)
    first, second = cluster.start("n0", service("a")), cluster.start("n1", service("b"))
    converge(cluster, limit_s=5.0)
    return cluster, first, second


def test_agent_with_a_duplicate_name_is_notified_once_and_hidden() -> None:
    cluster, holder, witness = two_agents()
    loser = cluster.start("n0", service("impostor"))
    cluster.run(20.0)
    assert [c.what for c in contests(loser)] == ["name"]
    assert contests(loser)[0].holder == holder.node_id
    assert witness.shown.services("n0") == {"a": 1}
    assert holder.shown.services("n0") == {"a": 1}
    assert not contests(holder)
    assert_converged(cluster, [holder, witness])


def test_name_conflict_loser_publishes_after_the_holder_leaves() -> None:
    cluster, holder, witness = two_agents()
    loser = cluster.start("n0", service("second"))
    cluster.run(5.0)
    cluster.leave(holder)
    cluster.run(cluster.config.contest_s + 10.0)
    assert restorations(loser) == 1
    assert witness.shown.services("n0") == {"second": 1}
    assert_converged(cluster)


def test_name_conflict_loser_recovers_before_the_conflict_timeout() -> None:
    cluster, holder, witness = two_agents()
    loser = cluster.start("n0", service("second"))
    cluster.run(5.0)
    assert contests(loser)
    cluster.leave(holder)
    cluster.run_until(lambda: witness.shown.services("n0") == {"second": 1}, limit_s=5.0)


def test_name_conflicts_ignore_case() -> None:
    cluster, holder, witness = two_agents()
    loser = cluster.start("N0", service("impostor"))
    cluster.run(10.0)
    assert contests(loser)
    assert not contests(holder)
    assert witness.shown.services("N0") == {}
    assert witness.shown.services("n0") == {"a": 1}


def test_agent_with_a_cloned_id_is_notified_and_hidden() -> None:
    cluster, holder, witness = two_agents()
    clone = cluster.start("clone", service("x"), node_id=holder.node_id)
    for version in range(2, 12):
        cluster.put(holder, service("a", version))
        cluster.put(clone, service("x", version))
        cluster.run(1.0)
    assert [c.what for c in contests(clone)] == ["id"]
    assert contests(clone)[0].holder == "n0"
    assert not contests(holder)
    assert witness.shown.services("n0") == {"a": 11}
    assert witness.shown.services("clone") == {}
    assert_converged(cluster, [holder, witness])


def test_clone_acquires_the_id_after_the_holder_leaves() -> None:
    cluster, holder, witness = two_agents()
    clone = cluster.start("clone", service("x"), node_id=holder.node_id)
    cluster.run_until(lambda: clone.is_contested, limit_s=5.0)
    cluster.leave(holder)
    cluster.run(cluster.config.contest_s + 10.0)
    assert restorations(clone) == 1
    assert witness.shown.services("clone") == {"x": 1}
    assert witness.shown.services("n0") == {}
    assert_converged(cluster)


def test_dead_host_can_return_under_a_new_name_without_conflict() -> None:
    cluster, first, witness = two_agents()
    cluster.crash(first)
    cluster.run(5.0)
    renamed = cluster.start("new", service("b", 2), node_id=first.node_id)
    converge(cluster, limit_s=5.0)
    assert witness.shown.services("new") == {"b": 2}
    assert witness.shown.services("n0") == {}
    assert not contests(renamed)


def test_renamed_host_becomes_visible_when_its_old_name_fails() -> None:
    cluster, first, witness = two_agents()
    renamed = cluster.start("new", service("b"), node_id=first.node_id)
    cluster.run(5.0)
    assert contests(renamed)
    assert witness.shown.services("n0") == {"a": 1}
    cluster.crash(first)
    cluster.run_until(lambda: witness.shown.services("new") == {"b": 1}, limit_s=5.0)


def test_host_restarting_under_a_new_name_gets_its_id_immediately() -> None:
    table, host = Bindings("n0"), NodeId("a" * 8)
    table.alive("before", host, is_peer=True)
    table.alive("before", host, is_peer=True, is_away=True)
    assert table.contest("before", host) is None
    table.alive("after", host, is_peer=True)
    assert table.contest("after", host) is None
    # The new member was a clone, and the original has returned.
    table.alive("before", host, is_peer=True)
    assert table.contest("before", host) is None


def test_partitioned_host_regains_its_id_from_a_clone() -> None:
    cluster, holder, witness = two_agents()
    cluster.partition([holder], [witness])
    cluster.run(5.0)
    clone = cluster.start("clone", service("x"), node_id=holder.node_id)
    cluster.partition([holder], [witness, clone])
    cluster.run(5.0)
    assert witness.shown.services("clone") == {"x": 1}
    cluster.heal()
    cluster.run(20.0)
    assert witness.shown.services("n0") == {"a": 1}
    assert witness.shown.services("clone") == {}
    assert [c.what for c in contests(clone)] == ["id"]
    assert_converged(cluster, [holder, witness])


def test_a_restart_with_a_new_id_replaces_the_old_rows() -> None:
    cluster, first, witness = two_agents()
    again = cluster.restart(first, with_id=False, records=[service("c")])
    assert again.node_id != first.node_id
    converge(cluster, limit_s=5.0)
    assert witness.shown.services("n0") == {"c": 1}
    assert first.node_id not in witness.shown.names


def test_replaced_id_does_not_resurrect_records() -> None:
    cluster, first, witness = two_agents()
    cluster.put(first, service("late"))
    cluster.restart(first, with_id=False)
    converge(cluster, limit_s=5.0)
    cluster.run(5.0)
    assert witness.shown.services("n0") == {"a": 1, "late": 1}
    cluster.delete(cluster.running[-1], Kind.SERVICE, "late")
    cluster.run(90.0)
    assert witness.shown.services("n0") == {"a": 1}
    assert_converged(cluster)


def test_rows_of_a_failed_member_remain_until_it_is_reaped() -> None:
    cluster, first, witness = two_agents()
    cluster.crash(first)
    cluster.run(1.0)
    assert witness.shown.services("n0") == {"a": 1}
    assert witness.shown.alive[first.node_id] is False
    cluster.reap(first)
    cluster.run(1.0)
    assert witness.shown.services("n0") == {}
    assert first.node_id not in witness.shown.names


def test_records_of_a_non_member_are_neither_visible_nor_replicated() -> None:
    cluster, first, witness = two_agents()
    cluster.leave(first)
    cluster.run(1.0)
    joiner = cluster.start("n2")
    converge(cluster, limit_s=5.0)
    cluster.run(5.0)
    assert not any(agent.replica.records(first.node_id) for agent in (witness, joiner))
    assert joiner.shown.services("n0") == {}


def test_shared_bindings_are_copied_on_write() -> None:
    one, other = Bindings("a"), Bindings("b")
    for name in ("a", "b", "c"):
        one.alive(name, NodeId(f"id-{name}"), is_peer=True)
    other.adopt(one)
    assert (one.peers, other.peers) == (["b", "c"], ["a", "c"])
    one.failed("c")
    other.gone("a")
    assert (one.peers, other.peers) == (["b"], ["c"])
    assert one.is_bound(NodeId("id-a"))
    assert not other.is_bound(NodeId("id-a"))


@pytest.mark.parametrize("seed", range(20))
def test_peers_are_the_alive_members_that_replicate_the_catalog(seed: int) -> None:
    rng, bindings, wanted = Random(seed), Bindings("me"), set[str]()
    for _ in range(60):
        name = rng.choice("abcd")
        match rng.choice(("alive", "other", "failed", "gone")):
            case "alive":
                # Sometimes with a different ID, as if the disk had been replaced.
                bindings.alive(name, NodeId(f"{name}{rng.randrange(2)}"), is_peer=True)
                wanted.add(name)
            case "other":
                bindings.alive(name, NodeId(name), is_peer=False)
                wanted.discard(name)
            case "failed":
                bindings.failed(name)
                wanted.discard(name)
            case _:
                bindings.gone(name)
                wanted.discard(name)
        if rng.random() < 0.5:
            assert sorted(bindings.peers) == sorted(wanted)


@pytest.mark.parametrize(("name", "is_clone"), [("WEB", False), ("clone", True)])
def test_agents_that_start_together_do_not_wait_for_a_conflict_loser(
    name: str, is_clone: bool
) -> None:
    cluster = Cluster(1)
    holder, witness = (
        cluster.start(one, service("a"), expects_peers=True) for one in ("web", "db")
    )
    cluster.start(name, node_id=holder.node_id if is_clone else None, expects_peers=True)
    cluster.run(15.0)
    assert [agent.replica.sync for agent in (holder, witness)] == [Sync.COMPLETE] * 2
    assert witness.shown.services("web") == {"a": 1}


NAMES, IDS = ("web", "Web", "WEB", "db", "DB"), ("1", "2", "3")


class Members:
    """A naive member table, and the bindings that the changes from `Bindings` describe."""

    def __init__(self) -> None:
        self.claims: dict[str, tuple[str, str]] = {}
        """The node ID and state of each member, in the order of arrival."""
        self.holders: dict[str, str] = {}
        """The name to which each node ID is bound."""
        self.is_alive: dict[str, bool] = {}

    def change(self, bindings: Bindings, name: str, node_id: str, state: str) -> None:
        if state == "gone":
            self.claims.pop(name, None)
            changes = bindings.gone(name)
        elif state == "failed":
            if name in self.claims:
                self.claims[name] = self.claims[name][0], state
            changes = bindings.failed(name)
        else:
            if name in self.claims and self.claims[name][0] != node_id:
                del self.claims[name]
            self.claims[name] = node_id, state
            changes = bindings.alive(name, node_id, is_peer=True, is_away=state == "away")
        before = dict(self.holders)
        for change in changes:
            match change:
                case NodeBound(id, holder, is_alive):
                    assert id not in self.holders
                    assert self.holder_of_name(holder) is None
                    self.holders[id], self.is_alive[id] = holder, is_alive
                case NodeUnbound(id):
                    del self.holders[id], self.is_alive[id]
                case NodeHealthChanged(id, is_alive):
                    assert self.is_alive[id] is not is_alive
                    self.is_alive[id] = is_alive
        for id, holder in before.items():
            if self.claims.get(holder, ("",))[0] != id:
                continue
            # A member loses its ID only to a running one.
            if self.holders[id] == holder:
                assert NodeUnbound(id) not in changes
            else:
                assert self.claims[self.holders[id]] == (id, "running")

    def holder_of_name(self, name: str) -> str | None:
        return next((id for id, one in self.holders.items() if one.lower() == name.lower()), None)

    def contest(self, name: str, node_id: str) -> Contested | None:
        rival = self.holder_of_name(name)
        if rival is not None:
            return None if rival == node_id else Contested("name", rival)
        return Contested("id", self.holders[node_id]) if node_id in self.holders else None

    def assert_matches(self, bindings: Bindings) -> None:
        for id in IDS:
            eligible = [
                name
                for name, claim in self.claims.items()
                if claim[0] == id and self.holder_of_name(name) in (None, id)
            ]
            running = [name for name in eligible if self.claims[name][1] == "running"]
            assert self.holders.get(id) in (running[:1] or eligible or [None])
            has_failed = bool(eligible) and self.claims[self.holders[id]][1] == "failed"
            assert (bindings.is_bound(id), bindings.has_failed(id)) == (bool(eligible), has_failed)
            assert self.is_alive.get(id, True) is not has_failed
        for claim in product(NAMES, IDS):
            assert bindings.contest(*claim) == self.contest(*claim)
        peers = {name: id for name, (id, state) in self.claims.items() if state != "failed"}
        accepted = [name for name, id in peers.items() if not self.contest(name, id)]
        assert sorted(bindings.bound_peers) == sorted([*accepted, "other"])


def two_members(own_name: str) -> Bindings:
    bindings = Bindings(own_name)
    for name in ("me", "other"):
        bindings.alive(name, NodeId(name), is_peer=True)
    return bindings


def test_each_id_is_bound_to_its_first_running_claimant_whose_name_is_free() -> None:
    for seed in range(20):
        rng, members, bindings = Random(seed), Members(), two_members("me")
        with scenario(seed):
            for _ in range(60):
                state = rng.choice(("running", "running", "away", "failed", "gone"))
                name, node_id = rng.choice(NAMES), rng.choice(IDS)
                if name in members.claims and rng.random() < 0.7:
                    node_id = members.claims[name][0]
                members.change(bindings, name, node_id, state)
                members.assert_matches(bindings)


@pytest.mark.parametrize("is_adopter_first", [False, True])
def test_shared_bindings_resolve_conflicts_independently(is_adopter_first: bool) -> None:
    members, original, adopter = Members(), two_members("other"), two_members("me")
    members.change(original, "web", "1", "running")
    members.change(original, "db", "1", "running")
    adopter.adopt(original)
    first, second = (adopter, original) if is_adopter_first else (original, adopter)
    for bindings, expected in ((first, deepcopy(members)), (second, members)):
        assert bindings.contest("db", NodeId("1")) == Contested("id", "web")
        expected.change(bindings, "web", "1", "failed")
        assert expected.holders == {"1": "db"}
        expected.change(bindings, "db", "1", "gone")
        assert (expected.holders, bindings.has_failed(NodeId("1"))) == ({"1": "web"}, True)
        assert len(bindings.peers) == 1


def test_id_of_a_removed_member_is_freed() -> None:
    class TrackedId(str):
        pass

    bindings, node_id = Bindings("me"), TrackedId("1")
    reference = weakref.ref(node_id)
    bindings.alive("web", node_id, is_peer=True)
    del node_id
    bindings.gone("web")
    assert reference() is None
