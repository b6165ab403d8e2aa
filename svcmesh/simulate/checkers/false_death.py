"""Checks that no healthy member is declared failed."""

from svcmesh.simulate.recorder import FailureKind, Recorder


def check(record: Recorder) -> list[str]:
    """Return violations for the first false positives, and for live members still seen dead."""
    violations = [
        f"{failure.viewer} declared healthy member {failure.subject} failed at {failure.at:.1f} s"
        for failure in record.failures
    ]
    if len(violations) > 3:
        violations = [*violations[:3], f"and {record.counts[FailureKind.FALSE_POSITIVE] - 3} more"]
    if record.samples and record.samples[-1].false_dead:
        violations.append(f"at the end {record.samples[-1].false_dead} live members are seen dead")
    return violations
