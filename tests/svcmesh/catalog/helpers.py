"""Small helpers that several test modules use."""

from svcmesh.catalog.readiness import Contact, Readiness
from svcmesh.catalog.replica.repair.sync_stages import Sync


def readiness_in(sync: Sync, contact: Contact, *, is_leader: bool = False) -> Readiness:
    readiness = Readiness(Sync.SYNCING)
    readiness.note_peers(are_lost=contact is Contact.ALONE, is_leader=is_leader, heard_at=0.0)
    readiness.change(sync, is_isolated=contact is Contact.SILENT)
    return readiness
