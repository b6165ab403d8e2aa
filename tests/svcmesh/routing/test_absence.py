"""Which departure explains a name. `scenarios/test_withdrawn_names.py` tests the whole rule."""

import pytest

from svcmesh.catalog.history.departures import Departure
from svcmesh.catalog.records import RoutingRecord, WeightedTarget
from svcmesh.routing.absence import best_known, local_targets


@pytest.mark.parametrize(("reported_utc", "is_own"), [(50, True), (105, True), (106, False)])
def test_reported_departure_wins_only_if_it_is_clearly_later(reported_utc, is_own):
    own, reported = Departure(100, has_failed=False), Departure(reported_utc, has_failed=True)
    assert best_known(own, reported) is (own if is_own else reported)


def test_local_targets_omit_those_without_weight_and_in_other_datacenters():
    targets = WeightedTarget("blue.web", 1), WeightedTarget("green.web", 0)
    failover = "web.service.dc2", "spare.service.dc1"
    policy = RoutingRecord(id="web", service="web", targets=targets, failover=failover)
    found = [(one.service, one.tag) for one in local_targets(policy, "dc1")]
    assert found == [("web", "blue"), ("spare", None)]
