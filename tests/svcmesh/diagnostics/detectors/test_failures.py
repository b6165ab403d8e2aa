from svcmesh.diagnostics.detectors.failures import failure_problems
from svcmesh.diagnostics.problems import sentence


def test_each_is_called_as_the_configuration_calls_it() -> None:
    (found,) = failure_problems({"docker.socket": "connection refused"}, "n1")
    assert sentence(found) == "n1: docker.socket: connection refused"
