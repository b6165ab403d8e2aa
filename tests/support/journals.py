"""Reads copies of the journal of external records."""

from svcmesh.catalog.external.set_aside import bodies_of, replay_copy_untrusted


def read_journal_untrusted(path, *, datacenter):
    """Return the records in a copy of a journal, with None for each deleted one."""
    return bodies_of(replay_copy_untrusted(path, datacenter=datacenter))
