"""Checks that all healthy members detect each crash in time (strong completeness)."""

from svcmesh.simulate.recorder import Recorder


def check(record: Recorder, within_s: float | None) -> list[str]:
    """Return a violation for each crash that some healthy member did not detect in `within_s`.

    Outages shorter than `within_s` are ignored. None disables the check.
    """
    if within_s is None:
        return []
    end = record.samples[-1].at
    return [
        f"{outage.subject} failed at {outage.began_at:.1f} s "
        f"and was not detected by all members within {within_s:g} s"
        for outage in record.outages
        if outage.cause not in ("pause", "block")
        and (outage.ended_at or end) - outage.began_at >= within_s
        and (outage.all_at is None or outage.all_at - outage.began_at > within_s)
    ]
