"""Many failed nodes are one problem."""

from svcmesh.diagnostics.detectors.services import NO_AGENT, SILENT
from svcmesh.diagnostics.failed_nodes import merge_failed_nodes
from svcmesh.diagnostics.problems import Cause, Problem, Severity, Subject


def node(number, text=SILENT):
    name = f"n{number}"
    causes = (Cause("timeout", node=name),)
    return Problem(Severity.DEGRADED, Subject.NODE, name, text, 100.0 + number, causes, 0, ("web",))


def test_few_failed_nodes_stay_separate():
    problems = [*map(node, range(5)), node(5, "is not healthy")]
    assert merge_failed_nodes(problems) == problems


def test_many_failed_nodes_become_one_problem_that_names_the_latest():
    unhealthy = node(9, "is not healthy")
    merged, other = merge_failed_nodes([*map(node, range(5)), node(5, NO_AGENT), unhealthy])
    assert merged.text == "6 nodes do not answer (no running agent on 1)"
    assert [cause.node for cause in merged.causes] == ["n5", "n4", "n3"]
    assert (merged.cause_count, merged.since_utc, merged.services) == (6, 100.0, ("web",))
    assert other == unhealthy


def test_service_that_ran_on_a_failed_node_blames_the_merged_problem():
    service = Problem(Severity.OUTAGE, Subject.SERVICE, "db", "is down", blames=(node(2).ref,))
    merged, service = merge_failed_nodes([service, *(node(n, NO_AGENT) for n in range(6))])
    assert (merged.text, service.blames) == ("6 nodes have no running agent", (merged.ref,))
