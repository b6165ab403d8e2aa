"""Checks that user events reach nearly all members in time."""

from math import ceil

from svcmesh.simulate.recorder import Recorder, Rumor

SHARE = 0.9999
"""The fraction used by the epidemic model behind Serf's convergence figures."""


def check(record: Recorder, within_s: float | None) -> list[str]:
    """Return a violation for each user event that did not reach `SHARE` of members in time.

    None disables the check.
    """
    if within_s is None:
        return []
    violations = []
    for rumor in record.rumors.values():
        took_s = reached_after_s(rumor)
        if took_s is None or took_s > within_s:
            when = "never" if took_s is None else f"after {took_s:.2f} s"
            violations.append(f"{rumor.name} reached {SHARE:.2%} of the members {when}")
    return violations


def reached_after_s(rumor: Rumor, share: float = SHARE) -> float | None:
    """Return the seconds a user event took to reach `share` of the members, or None.

    The fraction refers to the members that were running when the event was sent.
    """
    wanted = ceil(rumor.wanted.bit_count() * share)
    return rumor.heard_at[wanted - 1] if len(rumor.heard_at) >= wanted else None
