import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import CheckRecord, ServiceRecord
from svcmesh.diagnostics.detectors.checked_ports import find_port_mismatches, port_problems
from svcmesh.lib.loop.steps import run_to_completion
from tests.svcmesh.diagnostics.world import N1, World


@pytest.mark.parametrize("output", ["TCP connect [::1]:{}: Success", "HTTP GET http://a:{}/b: 200"])
@pytest.mark.parametrize(
    ("ports", "expected"),
    [
        ([(80, 80), (80, 80), (8, 80)], ["web-2 advertises port 8, but is checked on 80"]),
        ([(80, 90), (80, 90), (8, 90)], ["web-2 advertises port 8, but is checked on 90"]),
        ([(80, 90)], []),
        ([(80, 90), (80, 90)], []),
        ([(80, 90), (80, 90), (81, 91)], []),
        ([(80, 80), (81, 81)], []),
        ([(80, 80), (8, 80)], ["web-1 advertises port 8, but is checked on 80"]),
        # Docker assigns consecutive ports on each host, for the service and for its health.
        ([(32768, 32769), (32769, 32770)], []),
    ],
)
def test_only_an_instance_that_deviates_from_the_others_is_reported(
    output: str, ports: list[tuple[int, int]], expected: list[str]
) -> None:
    world = World()
    for number, (advertised, checked) in enumerate(ports):
        name = f"web-{number}"
        world.put(N1, ServiceRecord(name, "web", port=advertised))
        world.put(N1, CheckRecord(name, name, "passing", output.format(checked), service_id=name))
    mismatches = run_to_completion(find_port_mismatches(world.view))
    problems = port_problems(mismatches, ResultFilter(EVERYTHING))
    assert [cause.text for problem in problems for cause in problem.causes] == expected
    assert list(port_problems(mismatches, ResultFilter(Authorizer([])))) == []
