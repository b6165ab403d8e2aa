"""Detection of flapping checks."""

import pytest

from svcmesh.catalog.history.flapping import QUIET_S, FlapDetector

KEY = "n", "", "c"


def test_check_stops_flapping_after_the_clock_is_set_back() -> None:
    unsteady = FlapDetector()
    for second in range(20):
        unsteady.note(("n", "", "c"), "passing", "critical", now_utc=1e6 + second)
    assert unsteady.flapping(now_utc=1e6 + 20)
    assert not unsteady.flapping(now_utc=0.0)


@pytest.mark.parametrize(
    ("changes_utc", "now_utc", "is_flapping"),
    [
        ([0, 1, 2], 2, False),
        ([0, 1, 2, QUIET_S - 1], QUIET_S, True),
        ([0, 1, 2, QUIET_S], QUIET_S, False),
        ([0, 1, 2, 3], 2 + QUIET_S, True),
        ([0, 1, 2, 3], 3 + QUIET_S, False),
    ],
)
def test_check_flaps_from_its_fourth_change_until_it_is_stable(changes_utc, now_utc, is_flapping):
    unsteady = FlapDetector()
    for at_utc in changes_utc:
        unsteady.note(KEY, "passing", "critical", now_utc=at_utc)
    assert bool(unsteady.flapping(now_utc=now_utc)) is is_flapping


@pytest.mark.parametrize("status", ["warning", "critical"])
def test_flapping_check_keeps_its_last_failure(status):
    unsteady = FlapDetector()
    for _ in range(2):
        unsteady.note(KEY, "passing", status, "refused", now_utc=0)
        unsteady.note(KEY, status, "passing", "ok", now_utc=0)
    flaps = unsteady.flapping(now_utc=0)[KEY]
    assert flaps.text == "refused"
    assert flaps.goes_out is (status == "critical")


@pytest.mark.parametrize(("checks", "flapping"), [("ab" * 4, "ab"), ("abc" * 4, "")])
def test_only_the_most_recently_changed_checks_are_tracked(monkeypatch, checks, flapping):
    monkeypatch.setattr("svcmesh.catalog.history.flapping.CHECKS_MAX", 2)
    unsteady = FlapDetector()
    for check_id in checks:
        unsteady.note(("n", "", check_id), "passing", "critical", now_utc=0)
    assert [key[-1] for key in unsteady.flapping(now_utc=0)] == [*flapping]
