"""Checks that all membership views become correct after the last fault, and stay correct."""

from svcmesh.simulate.recorder import Recorder, Sample


def check(record: Recorder, within_s: float | None, *, quiet_at: float) -> list[str]:
    """Return a violation unless all views are correct from `within_s` after `quiet_at` on.

    A run that ends before then is also a violation. None disables the check.
    """
    if within_s is None:
        return []
    due_at = quiet_at + within_s
    late = [sample for sample in record.samples if sample.at >= due_at - 1e-6]
    if not late:
        return [f"the run ends less than {within_s:g} s after the last fault"]
    wrong = [sample for sample in late if sample.right_share < 1.0]
    if not wrong:
        return []
    first = wrong[0]
    return [
        f"{within_s:g} s after the last fault, at {first.at:.1f} s, "
        f"{1 - first.right_share:.3%} of the views are wrong"
    ]


def converged_at(samples: list[Sample], *, since: float) -> float | None:
    """Return the first time from `since` on after which all views stay correct, or None."""
    at = None
    for sample in samples:
        if sample.at < since:
            continue
        if sample.right_share < 1.0:
            at = None
        elif at is None:
            at = sample.at
    return at
