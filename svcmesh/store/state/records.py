"""The KV entry and session records of the state store."""

from typing import Any, Final, NamedTuple

from msgspec import convert

VALUE_BYTES_MAX = 3 * 1024 * 1024
"""Agents may enforce a lower limit (`limits.kv_max_value_size`)."""

Packed = list[Any]
"""A list of msgpack values."""
PackedSession = list[object]
"""The fields of a `Session`. With `Any`, the type checker would take it for a list of sessions."""


class KvEntry(NamedTuple):
    """An entry of the KV store. It is immutable, so that point-in-time views can share it."""

    key: str
    value: bytes
    flags: int = 0
    """An opaque 64-bit value for clients."""
    lock_index: int = 0
    """The number of times the key was locked. Serves as a fencing token while it is locked."""
    session: str = ""
    """The ID of the session that holds the lock, or empty."""
    create_index: int = 0
    modify_index: int = 0


Row = tuple[str, bytes, int, int, str, int, int]
"""The stored form of a `KvEntry`.

The garbage collector scans named tuples in every full collection but skips these plain tuples. With
a million entries, that scan would be the longest event loop stall.
"""

SESSION: Final = 4
CREATE_INDEX: Final = 5
MODIFY_INDEX: Final = 6
"""Field positions in a `Row`."""


class Session(NamedTuple):
    """A Consul session: a client's lease, which holds locks until it is invalidated."""

    id: str
    name: str
    node: str
    node_checks: tuple[str, ...]
    """Node checks that invalidate the session when they become critical."""
    service_checks: tuple[tuple[str, str], ...]
    """(check ID, namespace) of service checks that do the same."""
    lock_delay_ns: int
    """How long the session's keys cannot be locked after it ends with a lock delay."""
    behavior: str
    """What happens to the locked keys when the session ends: "release" or "delete"."""
    ttl: str
    """The TTL as the client specified it, or empty for none."""
    create_index: int = 0
    modify_index: int = 0
    older_checks: tuple[str, ...] = ()
    """Check IDs from the legacy `Checks` field, stored separately so that the API can return them
    there. They invalidate the session like `node_checks`.
    """

    @property
    def check_ids(self) -> tuple[str, ...]:
        """All checks that invalidate the session when they become critical."""
        of_services = (check for check, _ in self.service_checks)
        return (*self.node_checks, *self.older_checks, *of_services)

    def pack(self) -> PackedSession:
        """Return the fields as a list, omitting `older_checks` if it is empty."""
        packed: PackedSession = list(self)
        return packed if self.older_checks else packed[:-1]

    @classmethod
    def unpack(cls, packed: PackedSession) -> Session:
        """Build a session from trusted output of `pack`."""
        # Older versions did not store `older_checks` separately.
        return convert(packed, cls)
