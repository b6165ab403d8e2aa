"""Detection of flapping checks."""

from svcmesh.catalog.view.flapping import FlapDetector


def test_check_stops_flapping_after_the_clock_is_set_back() -> None:
    unsteady = FlapDetector()
    for second in range(20):
        unsteady.note(("n", "", "c"), "passing", "critical", now_utc=1e6 + second)
    assert unsteady.flapping(now_utc=1e6 + 20)
    assert not unsteady.flapping(now_utc=0.0)
