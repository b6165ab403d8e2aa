"""The catalog keeps its guarantees under faults, and the invariants notice if it does not."""

import pytest

from svcmesh.api.common.foreign_indexes import ForeignIndexes
from svcmesh.catalog.confirmation.waiting import WriteConfirmation
from svcmesh.catalog.view.create_order import CreateOrder
from svcmesh.cluster.lan.member_sync.sync import MemberSync
from svcmesh.services.create_indexes import CreateIndexes
from tests.simulation.ordering.schedules import random_schedule, run_schedule

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_random_schedule_violates_no_invariant(cluster, seed):
    assert run_schedule(cluster, random_schedule(seed)) == {}


async def _succeed(*_, **__):
    return True


SAFEGUARDS = {
    "consistent-read": ("drop_udp c1 c2; traffic", WriteConfirmation, "sync_with_leader", _succeed),
    "read-under-lock": ("drop_udp c1 c2; traffic", WriteConfirmation, "sync_with_leader", _succeed),
    "session-survives": ("session c1 c2; " * 3, WriteConfirmation, "confirm", _succeed),
    "current-members": (
        "scale c1 read; scale c1 lock; scale c1 claim",
        MemberSync,
        "sync",
        _succeed,
    ),
    "one-oldest": ("race 0", CreateOrder, "place", lambda *_: {}),
    "stable-create-index": ("restart c1 kill; check", CreateIndexes, "load", lambda *_: None),
    "newcomer-is-youngest": ("replace c1", CreateOrder, "place", lambda *_: {}),
    "watcher-is-current": (
        f"move_watchers {2**29}; deploy s1; check",
        *(ForeignIndexes, "to_client", lambda _, __, index, source: index),
    ),
}
"""For an invariant: steps that need a safeguard, and a method that replaces the safeguard."""


@pytest.mark.parametrize("invariant", SAFEGUARDS)
@pytest.mark.parametrize("is_removed", [False, True])
def test_invariant_is_violated_only_without_its_safeguard(
    cluster, monkeypatch, invariant, is_removed
):
    steps, *replacement = SAFEGUARDS[invariant]
    if is_removed:
        monkeypatch.setattr(*replacement)
    violations = run_schedule(cluster, f"ordering direct s1 c1 c2; {steps}")
    assert invariant in violations if is_removed else violations == {}
