"""Decides which check gets which saved result after a restart. No I/O.

A check's ID does not say what it probes: the definition can be edited while the agent is down, and
default IDs depend on the order of a service's checks. So each result is saved with a digest of its
source, and is restored only for a check with the same digest.
"""

import hashlib
import json
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from typing import Final, cast

from msgspec import Struct
from msgspec.structs import fields

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.definitions.checks import CheckDefinition, CheckSource, Ttl
from svcmesh.services.persistence import LastState

_BEST_FIRST: Final = (HealthStatus.PASSING, HealthStatus.WARNING, HealthStatus.CRITICAL)

_fields_of: Final = cache(fields)
"""`fields` evaluates a class's annotations in each call, which takes far longer than the hash."""


def source_digest(check: CheckDefinition, former_source: CheckSource | None = None) -> str:
    """Return a digest of a check's service and tag, and of `former_source` or else its source.

    It is a hash, because URLs, headers and arguments can contain secrets. Fields with their default
    value are omitted, so that a release that adds a field still restores the results.
    """
    source, settings = former_source or check.source, {}
    if not isinstance(source, Ttl):  # A heartbeat means the same whatever the TTL is.
        for field in _fields_of(type(cast(Struct, source))):
            if (value := getattr(source, field.name)) != field.default:
                settings[field.encode_name] = value
    text = json.dumps([check.service_id, check.tag, source.TYPE, settings], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()


def is_own_result(state: LastState, check: CheckDefinition) -> bool:
    """Return whether `state`, which was saved under the ID of `check`, is that check's result."""
    if not state.source_digest:
        return state.tag == check.tag
    return state.source_digest == source_digest(check)


def match_results(
    states: Iterable[LastState], checks: Mapping[str, CheckDefinition]
) -> dict[str, LastState]:
    """Return the saved result for each of `checks` that has one. Both are keyed by check ID.

    A result follows its probe to a new ID. The state of a TTL check stays with its ID, because
    programs send their heartbeats to that ID, and so does a result without a digest.
    """
    matched: dict[str, LastState] = {}
    states_of: dict[str, list[LastState]] = {}
    moved_digests: set[str] = set()
    for state in states:
        states_of.setdefault(state.source_digest, []).append(state)
        if state.check_id in checks and is_own_result(state, checks[state.check_id]):
            matched[state.check_id] = state
        else:
            moved_digests.add(state.source_digest)
    for digest in moved_digests:
        # Checks with the same probe can differ in status, because of their timeouts and thresholds.
        # Once one has moved, it is unknown which is which, so the failures are restored first.
        states_of[digest].sort(key=lambda state: _BEST_FIRST.index(state.status))
    for check in checks.values():
        digest = source_digest(check)
        if digest in moved_digests and not isinstance(check.source, Ttl):
            matched.pop(check.id, None)
            if states_of[digest]:
                matched[check.id] = states_of[digest].pop()
    return matched


def formerly_failing(
    states: Collection[LastState], checks: Mapping[str, CheckDefinition]
) -> set[str]:
    """Return the IDs of the `checks` that may have failed before the restart, however long ago.

    A failure that matches none of `checks` counts for each check without a result that may be an
    edited version of the failed one. Other checks are new, and keep their failure thresholds.
    """
    failures = {state for state in states if state.status is HealthStatus.CRITICAL}
    if not failures:
        return set()
    results = match_results(states, checks)
    unmatched = failures.difference(results.values())
    ids = {state.check_id for state in unmatched}
    owners = {(owner, state.tag) for state in unmatched for owner in _owners_of(state.check_id)}

    def may_be_edited(check: CheckDefinition) -> bool:
        # A default ID changes when the service gains or loses a check.
        has_default_id = check.service_id in _owners_of(check.id)
        return check.id in ids or (has_default_id and (check.service_id, check.tag) in owners)

    edited = {one.id for one in checks.values() if one.id not in results and may_be_edited(one)}
    return edited | {check_id for check_id, state in results.items() if state in failures}


def _owners_of(check_id: str) -> list[str]:
    """Return the IDs of the services for whose checks `check_id` is a possible default ID.

    `service:db:2` may be the second check of `db`, or the only check of `db:2`.
    """
    if not check_id.startswith("service:"):
        return []
    rest = check_id.removeprefix("service:")
    service_id, _, number = rest.rpartition(":")
    return [rest, service_id] if service_id and number.isdigit() else [rest]
