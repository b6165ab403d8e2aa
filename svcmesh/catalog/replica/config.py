"""Tuning parameters of catalog replication."""

from typing import Final

from msgspec import Struct

from svcmesh.catalog.records import RECORD_BYTES_MAX
from svcmesh.errors import ConfigError

TRANSFER_FACTOR: Final = 1.5
"""During a transfer, a purge is postponed until the tombstones exceed this multiple of their limit.

A purge makes the transfer start again, so a slow one would otherwise never finish.
"""


class ReplicaConfig(Struct, frozen=True, kw_only=True):
    """Catalog replication settings. Durations are in seconds and sizes in bytes."""

    repair_interval_s: float = 1.0
    """Interval between anti-entropy rounds, with 20% jitter."""
    quiet_repair_interval_s: float = 3.0
    """Interval used after this long without changes, other than those that the tree delivered.

    An agent that misses the next change stays at this interval; those that receive it return to
    `repair_interval_s`.
    """
    silent_s: float = 10.0
    """An agent that expects peers but hears from none for this long considers itself isolated."""
    start_settled_s: float = 3.0
    """If all agents have just started, each is ready after this long without new data."""
    meeting_s: float = 3.0
    """How long an agent that was serving alone waits for data from the first peer it meets."""
    meeting_settled_s: float = 0.5
    """Replaces `meeting_s` if that peer is itself still syncing."""
    reply_timeout_s: float = 3.0
    """A peer that does not reply within this time is skipped for the round."""
    flush_delay_s: float = 0.003
    """Minimum time between broadcasts of local writes. Writes in between are batched."""
    publish_rate_per_s: float = 2000.0
    """Sustained rate of records sent. Excess writes are delayed and coalesced by key."""
    publish_burst: int = 4000
    datagram_bytes_max: int = 1200
    """Maximum payload of a broadcast datagram. Larger records travel over TCP."""
    page_bytes: int = 49_152
    """Byte budget for the records or summaries in one anti-entropy reply."""
    broadcast_peers_max: int = 64
    """With up to this many peers, a broadcast is sent directly to all (see `BroadcastMode`)."""
    batch_rate_per_s: float = 10.0
    """The sustained rate at which an agent sends batches of changes up the tree."""
    root_batch_rate_per_s: float = 5.0
    """The same for the root, whose batches travel down. Each of them wakes every agent."""
    batch_burst: int = 4
    """The number of batches that an idle agent sends without delay."""
    ack_timeout_s: float = 0.1
    """How long to wait for an acknowledgment in the tree, in addition to two round trips."""
    fanout: int = 7
    """In a large pool, a record too large for the tree is announced to this many peers."""
    tombstone_s: float = 24 * 3600.0
    """How long tombstones are retained, by the local monotonic clock."""
    foreign_tombstone_s: float = 600.0
    """A shorter retention for the tombstones of other agents' nodes.

    A node has one writer, so its version keeps deleted records from returning. Its tombstones only
    save a peer that has missed them from fetching all of the node's records.
    """
    tombstones_max: int = 65_536
    """Tombstones retained per origin. The oldest are purged first."""
    unbound_s: float = 60.0
    """How long to retain the records of a node that is not in the member table."""
    unbound_max: int = 1024
    """Maximum number of such nodes."""
    contest_doubt_s: float = 2.0
    """A name or ID conflict must last this long before the agent gives way.

    After a restart with a new ID, peers that have not yet learned of it briefly report a conflict.
    """
    contest_s: float = 15.0
    """A conflict ends when no peer has reported it for this long."""
    epoch_raise_s: float = 10.0
    """Minimum time between increases of the local epoch."""
    drift_warning_s: float = 5.0
    """Clock offset from the peers' median above which a warning is logged."""
    record_bytes_max: int = RECORD_BYTES_MAX
    records_per_origin_max: int = 65_536
    external_records_max: int = 262_144
    external_origins_max: int = 16_384
    message_bytes_max: int = 1_048_576

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            if getattr(self, name) <= 0:
                raise ConfigError(f"{name}: must be positive, got {getattr(self, name)}")
        if self.page_bytes * 4 > self.message_bytes_max:
            raise ConfigError("page_bytes: must be at most a quarter of message_bytes_max")
