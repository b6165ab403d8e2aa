from svcmesh.diagnostics.detectors.failures import failure_problems
from svcmesh.diagnostics.problems import format_problem


def test_failing_component_is_reported_by_its_setting_name() -> None:
    (found,) = failure_problems({"docker.socket": "connection refused"}, "n1")
    assert format_problem(found) == "n1: docker.socket: connection refused"
