"""The schedules in which old state returns, and proof that the model finds their faults."""

import pytest

from svcmesh.store.forwarding import external_records
from tests.simulation.model.runner import run_schedule

pytestmark = pytest.mark.slow

REVOCATION = "cluster s1 s2 s3 c1 c2 init; miss_revocation {}; check"
RECOVERY = (
    "cluster s1 c1 c2; write all c1 a 1; write all c1 b 2; settle; save s1; write all c2 a 3; "
    "delete all c2 b; check; {}; recover s1; check"
)
PURGE = "skip 26; wait 70; check"
SPLIT = "cluster s1 s2 s3 c1; write all c1 a 1; settle; {}; check"


@pytest.mark.parametrize(
    "schedule",
    [*map(REVOCATION.format, ("s1", "s3", "c1")), *map(RECOVERY.format, ("", PURGE))],
    ids=["leader", "follower", "client", "tombstones", "purged tombstones"],
)
def test_old_state_does_not_return(cluster, schedule):
    assert run_schedule(cluster, schedule) == {}


@pytest.mark.parametrize("node", ["s3", "c1"])
def test_agent_that_asks_no_peer_violates_an_invariant(cluster, monkeypatch, node):
    monkeypatch.setattr("svcmesh.acl.peer_check.FIRST_S", 3600)
    assert run_schedule(cluster, REVOCATION.format(node)).keys() == {"stays-revoked"}


def test_recovery_that_skips_no_index_violates_an_invariant(cluster, monkeypatch):
    monkeypatch.setattr("svcmesh.store.state.machine.skipped_count", lambda *_, after: 0)
    assert run_schedule(cluster, RECOVERY.format("")).keys() == {"indexes-rise"}


def test_recovery_that_writes_old_records_again_violates_an_invariant(cluster, monkeypatch):
    def write_again(catalog, wanted, _):
        return external_records.replace_all(catalog, wanted)

    monkeypatch.setattr(external_records, "recover", write_again)
    assert run_schedule(cluster, RECOVERY.format("")).keys() == {"durable-external"}


@pytest.mark.parametrize("step", ["recover_and_return s2 s2", "recover_by_mistake s1 s3 c1"])
def test_only_one_store_accepts_writes_after_a_recovery(cluster, step):
    assert run_schedule(cluster, SPLIT.format(step)) == {}


@pytest.mark.parametrize("step", ["recover_and_return s1 s1", "recover_by_mistake s1 s1"])
def test_servers_without_the_fence_violate_an_invariant(cluster, monkeypatch, step):
    monkeypatch.setattr(
        "svcmesh.store.server.consensus.Consensus.set_fenced", lambda *_, **__: None
    )
    assert run_schedule(cluster, SPLIT.format(step)).keys() == {"one-store"}
