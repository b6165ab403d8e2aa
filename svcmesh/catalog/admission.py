"""Rejects a request that would grow the catalog beyond a limit, before the request has any effect.

Every agent holds every record in memory, so one writer could otherwise exhaust them all. There are
two quotas: one for the records of this agent's node, and one for all external records. They apply
only to growth that a request asks for. Replicated and restored records count as used, but are never
rejected, so usage can exceed a quota.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import Body, CheckRecord, NodeId
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Usage
from svcmesh.catalog.replica.replica import Replica
from svcmesh.errors import ConfigError, limit_exceeded
from svcmesh.lib.files import format_size

MAINTENANCE_RESERVE: Final = 512
"""The number of a node's records that registrations cannot use up."""
CLIENT_WRITERS_MAX: Final = ReplicaConfig().external_origins_max // 2
"""Once this many agent runs have written external records, the rest of the limit is for servers."""

Replacement = tuple[Body | None, Body | None]
"""A record before and after a write. None means that it does not exist."""


class Limits(Struct, frozen=True):
    """The limits of a quota, and the words that messages use for it."""

    subject: str
    records_max: int
    bytes_max: int
    setting: str
    """The name of the setting for `bytes_max`."""


HOST: Final = Limits(
    "one host's services and checks",
    ReplicaConfig().records_per_origin_max - MAINTENANCE_RESERVE,
    64 * 2**20,
    "limits.catalog_max_host_size",
)
EXTERNAL: Final = Limits(
    "all external records",
    ReplicaConfig().external_records_max,
    256 * 2**20,
    "limits.catalog_max_external_size",
)


class Quota:
    """Compares requests with `limits`, given a function that returns the current usage."""

    def __init__(self, limits: Limits, usage: Callable[[], Usage]) -> None:
        self.limits, self._usage = limits, usage
        self._reserved_records = self._reserved_bytes = 0

    @property
    def free_bytes(self) -> int:
        """The rest of the byte budget, which is negative if the budget is exceeded."""
        return self.limits.bytes_max - self._usage().size_bytes - self._reserved_bytes

    def check(self, growth: Usage) -> None:
        """Raise `ConfigError` if `growth` does not fit."""
        limits, used = self.limits, self._usage()
        if growth.records > max(0, limits.records_max - used.records - self._reserved_records):
            text = (
                f"the limit of {limits.records_max:,} records for {limits.subject} is reached, and "
                "no setting raises it: deregister unused instances"
            )
            raise limit_exceeded("catalog-records", ConfigError(text))
        if growth.size_bytes > max(0, self.free_bytes):
            text = (
                f"the limit of {format_size(limits.bytes_max)} for {limits.subject} is reached: "
                f"deregister unused instances, or raise {limits.setting}"
            )
            raise limit_exceeded("catalog-size", ConfigError(text))

    @contextmanager
    def reserve(self, growth: Usage) -> Iterator[None]:
        """Like `check`, and keep the room from other requests while the block waits for I/O."""
        self.check(growth)
        self._reserved_records += growth.records
        self._reserved_bytes += growth.size_bytes
        try:
            yield
        finally:
            self._reserved_records -= growth.records
            self._reserved_bytes -= growth.size_bytes


def growth_of(replacements: Iterable[Replacement]) -> Usage:
    """Return how much the replacements add in total, which is never negative.

    A new status or output of an existing check is not growth, so that no limit hides a failure.
    """
    records = size_bytes = 0
    for old, new in replacements:
        if isinstance(old, CheckRecord) and isinstance(new, CheckRecord):
            new = replace(new, status=old.status, output=old.output)
        if old != new:
            records += (old is None) - (new is None)
            size_bytes += _size_bytes(new) - _size_bytes(old)
    return Usage(max(0, records), max(0, size_bytes))


def _size_bytes(body: Body | None) -> int:
    return 0 if body is None else len(encode_body(body))


class Admission:
    """The quotas of the agent with the ID `node_id`."""

    def __init__(self, replica: Replica, node_id: NodeId) -> None:
        self._replica, self._stored = replica, replica.external
        self.host = Quota(HOST, lambda: replica.usage(node_id))
        self.external = Quota(EXTERNAL, replica.external.usage)

    @property
    def is_short_of_writers(self) -> bool:
        """Whether a write here would add a writer when there already are `CLIENT_WRITERS_MAX`.

        A writer is one run of an agent that has written an external record. Agents remember every
        writer, so that deleted records cannot return. Short-lived hosts would use up the limit.
        """
        _, written = self._replica.written_external
        return not written and self._stored.writer_count >= CLIENT_WRITERS_MAX

    def set_budgets(self, *, host_bytes: int, external_bytes: int) -> None:
        self.host.limits = replace(self.host.limits, bytes_max=host_bytes)
        self.external.limits = replace(self.external.limits, bytes_max=external_bytes)

    def check_external(self, node_name: str, bodies: Iterable[Body]) -> None:
        """Raise `ConfigError` unless all the records fit.

        `node_name` is empty for a prepared query or a routing policy.
        """
        self.external.check(self._growth((node_name, body) for body in bodies))

    def reserve_external(self, records: Iterable[tuple[str, Body]]) -> AbstractContextManager[None]:
        """Reserve room for (node name, record) pairs, as in `Quota.reserve`."""
        return self.external.reserve(self._growth(records))

    def _growth(self, records: Iterable[tuple[str, Body]]) -> Usage:
        by_key = {body_key(body, node=name.lower()): body for name, body in records}
        pairs = ((self._stored.winner(key), body) for key, body in by_key.items())
        return growth_of((None if old is None else old.body, new) for old, new in pairs)
