"""Lists the entries of a key space."""

from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.records import KvEntry


def all_entries(keys: KeySpace, prefix: str = "") -> list[KvEntry]:
    return [KvEntry._make(row) for rows in keys.walk(prefix).batches() for row in rows]
