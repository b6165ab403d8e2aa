"""Keeps a damaged registrations journal from sending traffic to an instance.

A lost line may have been any instance's check, maintenance mode or deregistration. Every instance
that the agent starts with therefore gets a critical check, until it is registered again. That
brings back its checks but not maintenance mode, so maintenance mode has a copy in a second file.
"""

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from svcmesh.lib.disk.checksums import verified, with_checksum
from svcmesh.lib.disk.data_dir import JOURNAL, DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.coalesced import Coalesced
from svcmesh.lib.phrases import join_truncated
from svcmesh.services.checks.maintenance import maintenance_check, retained_for
from svcmesh.services.checks.table import CheckTable
from svcmesh.services.definitions.checks import CheckDefinition, Maintenance, Ttl

CHECK_PREFIX: Final = "_damaged_registration:"
"""Followed by a service ID, this is the ID of the check that keeps the instance critical."""

ADVICE: Final = (
    f"{JOURNAL} was damaged, so checks or deregistrations may have been lost. To clear this, "
    "register the service and its checks again, or run `svcmesh reload` if a file defines it"
)

MAINTENANCE_FILE: Final = "maintenance"
COPY_DELAY_S: Final = 1.0
"""Changes of maintenance mode within this time share one write of `MAINTENANCE_FILE`."""

SERVICES_SHOWN: Final = 5

_NEVER_EXPIRES: Final = Ttl(100 * 365 * 24 * 3600.0)


class _Copied(msgspec.Struct, frozen=True, array_like=True):
    """A maintenance check in `MAINTENANCE_FILE`."""

    service_id: str
    reason: str
    ends_utc: float
    retained_for: str = ""

    def check(self) -> CheckDefinition:
        source = Maintenance(self.ends_utc, self.retained_for, is_retained=bool(self.retained_for))
        return replace(maintenance_check(self.service_id, self.reason), source=source)


_DECODER: Final = msgspec.msgpack.Decoder(list[_Copied])


def damage_check(service_id: str) -> CheckDefinition:
    """Return the check that keeps an instance critical until it is registered again."""
    return CheckDefinition(
        id=CHECK_PREFIX + service_id,
        name="Damaged Registration",
        source=_NEVER_EXPIRES,
        notes=ADVICE,
        service_id=service_id,
    )


def protective_checks(data_dir: DataDir, service_ids: Iterable[str]) -> list[CheckDefinition]:
    """Return the checks to add after damage: one for each service, and the maintenance checks."""
    return [*map(damage_check, service_ids), *(one.check() for one in _load_copy(data_dir))]


def damage_failures(table: CheckTable) -> dict[str, str]:
    """Describe the instances that are still critical because of damage, for `doctor`."""
    held = [one.removeprefix(CHECK_PREFIX) for one in table if one.startswith(CHECK_PREFIX)]
    if not held:
        return {}
    return {f"kept critical ({join_truncated(held, SERVICES_SHOWN)})": ADVICE}


class MaintenanceCopy:
    """Copies the maintenance checks of `table` to `MAINTENANCE_FILE` shortly after they change."""

    def __init__(self, committer: GroupCommitter, table: CheckTable) -> None:
        self._committer, self._table = committer, table
        self._saved = _load_copy(committer.data_dir)
        self._saving = Coalesced(self._save, delay_s=COPY_DELAY_S)
        self._is_due = False

    def save_soon(self) -> None:
        self._is_due = True
        self._saving.schedule()

    def close(self) -> None:
        self._saving.close()
        if self._is_due:
            self._save()

    def _save(self) -> None:
        self._is_due = False
        checks = (self._table[check_id].definition for check_id in self._table)
        current = [
            _Copied(check.service_id, check.notes, check.source.ends_utc, retained_for(check))
            for check in checks
            if isinstance(check.source, Maintenance)
        ]
        if current != self._saved:
            self._saved = current
            content = with_checksum(msgspec.msgpack.encode(current)) if current else None
            self._committer.save({MAINTENANCE_FILE: content})


def _load_copy(data_dir: DataDir) -> list[_Copied]:
    return data_dir.load(MAINTENANCE_FILE, verified(_DECODER.decode)) or []
