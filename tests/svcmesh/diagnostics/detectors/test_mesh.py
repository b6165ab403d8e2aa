"""What of the service mesh is a problem."""

import pytest

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.detectors.mesh import MeshFacts, mesh_problems

NOW = 1_800_000_000.0


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        (MeshFacts(overdue=[("web", int(NOW) + 7200)]), "service web that is not renewed"),
        (MeshFacts(root_ends_s_utc=int(NOW) + 86400), "root for the service mesh that ends on"),
        (MeshFacts(age_s=61), "old intentions"),
        (MeshFacts(is_open=True), "certificate of any service"),
    ],
)
def test_what_is_wrong_is_named(facts, words):
    (found,) = mesh_problems(facts, ResultFilter(EVERYTHING), "n1", now_utc=NOW)
    assert words in found.text


def test_a_mesh_that_is_well_has_no_problem():
    facts = MeshFacts(root_ends_s_utc=int(NOW) + 91 * 86400, age_s=59)
    assert [*mesh_problems(facts, ResultFilter(EVERYTHING), "n1", now_utc=NOW)] == []
