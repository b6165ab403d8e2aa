import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.replica.messages import Busiest
from svcmesh.diagnostics.detectors.overload import OverloadFacts, overload_problems


@pytest.mark.parametrize("busiest", [Busiest(service="payroll"), Busiest(node="payroll")])
@pytest.mark.parametrize("may_read", [True, False])
def test_most_written_name_is_shown_only_to_a_token_that_can_read_it(busiest, may_read):
    result_filter = ResultFilter(EVERYTHING if may_read else Authorizer([]))
    (problem,) = overload_problems(OverloadFacts({"c1": busiest}), result_filter, "c2")
    assert ("payroll" in problem.text) is may_read
