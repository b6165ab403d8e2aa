"""`why`, `resolve` and the change history name the pod, since its node is only the publisher."""

from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.diagnostics.history.grouping import group_changes
from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.routing.reasons import check_reason

POD = "k8s:east:shop:web:web-0"


def test_reason_for_leaving_out_a_pod_is_the_output_of_its_check() -> None:
    assert check_reason(POD, "critical", "Pod web-0 is not ready") == "Pod web-0 is not ready"
    assert check_reason("c", "critical", "<html>") == "check c is critical"


def test_history_entry_lists_the_pods_among_its_instances() -> None:
    ids = POD, "web", POD + "1"
    changes = [Change(1, ChangeKind.REGISTERED, "k1", service="web", service_id=one) for one in ids]
    (group,) = run_to_completion(group_changes(changes))
    assert sorted(group.kubernetes_ids) == [POD, POD + "1"]
