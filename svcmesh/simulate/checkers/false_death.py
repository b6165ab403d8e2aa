"""Checks that no healthy member is declared failed."""

from svcmesh.simulate.recorder import FailureKind, Recorder


def check(record: Recorder) -> list[str]:
    """Return violations for the first false positives, and for live members still seen dead."""
    told = [
        f"{failure.viewer} declared healthy member {failure.subject} failed at {failure.at:.1f} s"
        for failure in record.failures
    ]
    if len(told) > 3:
        told = [*told[:3], f"and {record.counts[FailureKind.FALSE_POSITIVE] - 3} more"]
    if record.samples and record.samples[-1].false_dead:
        told.append(f"at the end {record.samples[-1].false_dead} live members are seen dead")
    return told
