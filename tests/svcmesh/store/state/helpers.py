"""Small helpers that several test modules use."""

from svcmesh.store.state import KvEntry
from svcmesh.store.state.keys import KeySpace


def put(keys: KeySpace, key: str, index: int, value: bytes = b"", session: str = "") -> None:
    keys.begin()
    keys.put(KvEntry(key, value, session=session, create_index=index, modify_index=index))
    keys.commit()
