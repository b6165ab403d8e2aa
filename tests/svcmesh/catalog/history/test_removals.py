"""How the reason in a tombstone and the way it arrived decide whether an instance had failed."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import Delay
from svcmesh.catalog.history.interruptions import Arrival
from tests.svcmesh.catalog.history.history import DOWN, FAILING, WEB, History
from tests.svcmesh.catalog.view.nodes import delete, maintenance, put

REQUESTED, PURGED = {"failure": ""}, {"is_purged": True}
ON_TIME, MISSED = Delay.NONE, Delay.OUT_OF_CONTACT


@pytest.mark.parametrize(
    ("before", "tombstone", "has_failed", "delay"),
    [
        ([], {}, False, ON_TIME),
        ([Arrival(interrupted={"a"})], {}, True, MISSED),
        ([put(maintenance())], {"failure": "killed"}, True, ON_TIME),
        ([put(FAILING)], REQUESTED, False, ON_TIME),
        ([put(FAILING), Arrival(MISSED)], REQUESTED, False, MISSED),
        ([Arrival(interrupted={"a"})], REQUESTED, False, ON_TIME),
        ([Arrival(MISSED, interrupted={"a"})], REQUESTED, True, MISSED),
        ([DOWN], REQUESTED, True, MISSED),
        ([], PURGED, True, MISSED),
        ([put(maintenance())], PURGED, False, MISSED),
    ],
)
def test_evidence_determines_the_outcome_and_delay_of_a_removal(
    before, tombstone, has_failed, delay
):
    entry = History(*before, replace(delete(WEB), **tombstone)).last_of()
    assert (entry.has_failed, entry.delay) == (has_failed, delay)
