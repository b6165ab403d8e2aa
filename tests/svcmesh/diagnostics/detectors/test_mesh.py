import pytest

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.detectors.mesh import MeshFacts, mesh_problems

NOW = 1_800_000_000.0


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        (
            MeshFacts(overdue=[("web", int(NOW) + 7200)]),
            "not renewed the leaf certificate of service web",
        ),
        (MeshFacts(root_expires_s_utc=int(NOW) + 86400), "root certificate that expires on"),
        (MeshFacts(signing_problem="wrong key"), "cannot sign certificates: wrong key"),
        (MeshFacts(intermediate_expires_s_utc=int(NOW) + 10**7), "intermediate CA from Consul"),
        (MeshFacts(age_s=61), "stale intentions"),
        (MeshFacts(age_s=61, denial="ACL not found"), "ignore changes to them: ACL not found"),
        (MeshFacts(is_open=True), "certificate for any service"),
    ],
)
def test_each_mesh_problem_is_reported(facts, words):
    (found,) = mesh_problems(facts, ResultFilter(EVERYTHING), "n1", now_utc=NOW)
    assert words in found.text


def test_healthy_mesh_has_no_problem():
    facts = MeshFacts(root_expires_s_utc=int(NOW) + 91 * 86400, age_s=59)
    assert [*mesh_problems(facts, ResultFilter(EVERYTHING), "n1", now_utc=NOW)] == []


@pytest.mark.parametrize(
    ("lifetime_days", "left_days", "count"),
    [(60, 16, 0), (60, 14, 1), (3650, 91, 0), (3650, 89, 1)],
)
def test_short_lived_root_is_reported_only_in_its_last_quarter(lifetime_days, left_days, count):
    ends = int(NOW) + left_days * 86400
    facts = MeshFacts(root_begins_s_utc=ends - lifetime_days * 86400, root_expires_s_utc=ends)
    assert len([*mesh_problems(facts, ResultFilter(EVERYTHING), "n1", now_utc=NOW)]) == count
