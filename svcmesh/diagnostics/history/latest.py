"""Groups the most recent changes, for the short lists beside the web UI's pages. No I/O.

These lists have a line for a failure and one for its end, instead of durations.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import Change, ChangeKind, Subject, subject_of
from svcmesh.catalog.history.flapping import CHANGES_MIN, QUIET_S
from svcmesh.catalog.records import HealthStatus, is_maintenance
from svcmesh.diagnostics.history.grouping import GROUP_WINDOW_S, ChangeGroup, group_changes

CHANGES_MAX: Final = 500
"""How many changes are grouped. Failures and returns of nodes do not count, as a zone has many."""


def latest_groups(
    changes: Iterable[Change], is_wanted: Callable[[Change], bool]
) -> Generator[None, None, list[ChangeGroup]]:
    """Group the first wanted `changes`, which are given newest first."""
    taken, count = list[Change](), 0
    for change in changes:
        yield
        if count == CHANGES_MAX:
            break
        if is_wanted(change):
            taken.append(replace(change, out_s=0.0) if change.out_s else change)
            count += change.what not in (ChangeKind.NODE_FAILED, ChangeKind.NODE_RETURNED)
    groups = yield from group_changes(_with_flapping_merged(taken)[::-1], merges_services=True)
    for group in groups if count == CHANGES_MAX else ():
        group.is_partial = group.began_utc - taken[-1].at_utc <= GROUP_WINDOW_S
    return sorted(groups, key=lambda group: group.at_utc, reverse=True)


def _with_flapping_merged(changes: Sequence[Change]) -> list[Change]:
    """Replace each run of a flapping check's changes by its latest, which then counts them all."""
    runs: dict[Subject, list[Change]] = {}
    run_of: list[list[Change]] = []
    for change in changes:
        run = [change]
        if change.check_id and not is_maintenance(change.check_id):
            later = runs.get(subject_of(change))
            if later and later[-1].first_utc - change.at_utc < QUIET_S:
                later.append(change)
                run = later
            runs[subject_of(change)] = run
        run_of.append(run)
    found = []
    for change, run in zip(changes, run_of, strict=True):
        if sum(one.count for one in run[:CHANGES_MIN]) < CHANGES_MIN:
            found.append(change)
        elif change is run[0]:
            text = next((one.text for one in run if one.new != HealthStatus.PASSING), "")
            count = sum(one.count for one in run)
            found.append(replace(change, count=count, began_utc=run[-1].first_utc, text=text))
    return found
