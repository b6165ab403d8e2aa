from pathlib import Path

import pytest

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import ServiceRecord
from svcmesh.diagnostics.detectors import backups
from svcmesh.diagnostics.detectors.backups import SERVICE, as_backups
from svcmesh.diagnostics.findings import Facts, problems_of
from svcmesh.diagnostics.member_summary import MemberSummary
from svcmesh.diagnostics.problems import Cause, Problem, Severity, Subject


def test_snapshot_service_outage_becomes_a_backup_problem() -> None:
    other = Problem(Severity.OUTAGE, Subject.SERVICE, "web", "its only instance is down")
    assert as_backups(other) is other
    found = as_backups(Problem(Severity.OUTAGE, Subject.SERVICE, SERVICE, "its only instance"))
    assert (found.severity, found.subject, found.name) == (
        Severity.DEGRADED, Subject.BACKUPS, "",
    )  # fmt: skip


@pytest.mark.parametrize(
    ("denied_on", "text"),
    [(["s1"], "ACLs deny the requests of the snapshot agent on s1"), ([], "has not registered")],
)
def test_snapshot_agent_that_cannot_register_is_reported_once(denied_on, text) -> None:
    census = MemberSummary(backups_denied=denied_on)
    facts = Facts(node="s1", members=census, is_snapshot_agent_unregistered=True)
    (problem,) = problems_of(facts, ResultFilter(EVERYTHING), lambda _: [])
    assert (problem.severity, problem.subject) == (Severity.DEGRADED, Subject.BACKUPS)
    assert text in problem.text


def test_enabled_unit_needs_a_service_with_its_name_or_tag(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backups, "ENABLED_UNIT", str(tmp_path / "unit"))
    assert not backups.is_unregistered([])
    (tmp_path / "unit").touch()
    assert backups.is_unregistered([ServiceRecord(id="a", name="web", port=0)])
    assert not backups.is_unregistered([ServiceRecord(id="a", name=SERVICE, port=0)])
    assert not backups.is_unregistered([ServiceRecord(id="a", name="b", port=0, tags=(SERVICE,))])


@pytest.mark.parametrize(
    ("severity", "text"),
    [
        (Severity.OUTAGE, "are not being saved"),
        (Severity.DEGRADED, "have a failing snapshot agent on s2"),
    ],
)
def test_backups_are_called_unsaved_only_if_all_snapshot_agents_fail(severity, text) -> None:
    causes = (Cause("disk full", node="s2"),)
    assert as_backups(Problem(severity, Subject.SERVICE, SERVICE, "", causes=causes)).text == text
