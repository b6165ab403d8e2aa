import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.detectors.kubernetes import has_kubernetes_failure, kubernetes_problems
from tests.svcmesh.api.fakes import member
from tests.svcmesh.diagnostics.member_summaries import summarize
from tests.svcmesh.integrations.kubernetes.objects import service
from tests.svcmesh.integrations.kubernetes.world import in_world


@pytest.mark.parametrize(
    ("rules", "is_failing"),
    [("web", True), ("kubernetes-sync", True), ("kubernetes-sync web", False)],
)
@in_world
async def test_missing_permission_is_announced_but_scaling_to_zero_is_not(world, rules, is_failing):
    await world.apply(service(name="web"))
    agent = await world.start(rules=rules)
    assert has_kubernetes_failure({"log_file": "full", **agent.sync.failures}) is is_failing


@pytest.mark.parametrize(("authorizer", "named"), [(EVERYTHING, ["k2"]), (Authorizer(()), [])])
def test_other_failing_agents_are_named_if_readable(authorizer, named):
    members = [member("k1", k8s_failing="1"), member("k2", k8s_failing="1"), member("k3")]
    failing = summarize(members).kubernetes_failing
    problems = kubernetes_problems(failing, ResultFilter(authorizer), "k1")
    assert [problem.name for problem in problems] == named
