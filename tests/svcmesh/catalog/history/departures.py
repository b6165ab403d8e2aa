"""Change logs with added and removed instances."""

from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import Change, ChangeKind
from svcmesh.catalog.history.change_log import ChangeLog


def added(at_utc, service_id="2", **fields):
    return Change(at_utc, ChangeKind.REGISTERED, "a", "a", "Web", service_id, **fields)


def removed(at_utc, service_id="2", *, has_failed=False, **fields):
    entry = added(at_utc, service_id, has_failed=has_failed, **fields)
    return replace(entry, what=ChangeKind.DEREGISTERED)


def log_with(*entries):
    log = ChangeLog(started_utc=1)
    for entry in entries:
        log.add(entry)
    return log
