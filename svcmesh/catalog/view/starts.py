"""Decides in hindsight which critical checks were only starting. No I/O.

When an entry of the change log is written, it is not known whether its check is about to pass. So
each such entry is judged when the log is read, and a check that is still critical counts as
failing, as it does for DNS. Only the list of latest changes waits for a new instance to start.
"""

from collections.abc import Iterable, Iterator
from math import inf

from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.change_entries import START_S, Change, ChangeKind, Subject, subject_of


def judge_starts(changes: Iterable[Change], *, now_utc: float = inf) -> Iterator[Change]:
    """Yield `changes`, given newest first, with `is_starting` only on the starts that were short.

    A start that outlasts `START_S` or the newest of `changes` is a failure, and is listed once.
    With `now_utc`, the start of a new instance is not listed until it has lasted that long.
    One that ended while this agent was down lasted only as long as the agent saw it.
    """
    ended_utc: dict[Subject, float] = {}
    listed: set[Subject] = set()
    away_since_utc = away_until_utc = inf
    for change in changes:
        if change.what is ChangeKind.AWAY:
            away_since_utc, away_until_utc = change.first_utc, change.at_utc
        if not change.check_id:
            yield change
            continue
        check, judged = subject_of(change), change
        is_new_instance = change.is_starting and not change.was_present
        end_utc = ended_utc.get(check, now_utc if is_new_instance else inf)
        if away_since_utc < end_utc <= away_until_utc:
            end_utc = away_since_utc
        if change.may_be_starting and end_utc - change.at_utc > START_S:
            is_new = change.is_new or (check not in listed and _is_change(change, away_since_utc))
            judged = replace(change, is_starting=False, is_new=is_new)
        elif change.may_be_starting and not change.is_starting:
            judged = replace(change, is_starting=True)
        # A start has two critical entries if the check's first result is a failure.
        if change.new != HealthStatus.CRITICAL or change.count > 1:
            ended_utc[check] = change.first_utc
            listed.discard(check)
        elif judged.is_new:
            listed.add(check)
        yield judged


def _is_change(change: Change, away_since_utc: float) -> bool:
    """Return whether an instance became critical, unlike one that the very first sync found so.

    `away_since_utc` is the start of the downtime that this agent recorded next after `change`.
    """
    is_instance = bool(change.node and change.service_id)
    return is_instance and (not change.was_present or change.at_utc >= away_since_utc)
