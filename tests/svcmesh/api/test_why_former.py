"""`why` shows a service that is gone only to a token that may read it."""

import pytest

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.api.why_former import former_instances, former_json
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.lib.loop.steps import run_to_completion
from tests.support.builders import new_change_log
from tests.svcmesh.acl.authorizers import authorizer_of

DEREGISTERED = Change(1.0, ChangeKind.DEREGISTERED, "n1", service="web", service_id="web")
GONE_DURING_A_RESTART = Change(1.0, ChangeKind.TALLY, "", service="web", was_present=True)


@pytest.mark.parametrize("change", [DEREGISTERED, GONE_DURING_A_RESTART])
@pytest.mark.parametrize("readable", ["web", "db"])
def test_former_instance_needs_service_read(change, readable):
    log = new_change_log(started_utc=0.0)
    log.add(change)
    rules = f'node_prefix "" {{ policy = "read" }} service "{readable}" {{ policy = "read" }}'
    shown = run_to_completion(former_instances(log, "web", ResultFilter(authorizer_of(rules))))
    assert shown == ([change] if readable == "web" else [])


def test_only_an_observed_deregistration_is_given_as_the_only_cause():
    assert former_json(DEREGISTERED)["Reason"] == "on request, not by a health check"
    assert ", or its host could not be reached" in former_json(GONE_DURING_A_RESTART)["Reason"]
