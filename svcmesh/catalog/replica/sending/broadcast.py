"""The first step of a broadcast: packing local catalog writes into rate-limited messages."""

from collections.abc import Iterator, Sequence
from enum import Enum, auto
from random import Random

from msgspec.structs import replace

from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page, Pages, Summaries, Summary
from svcmesh.catalog.replica.paging import next_page, with_head
from svcmesh.catalog.replica.table import Table

ENVELOPE_BYTES = 160
"""Bytes reserved in each datagram for the names, IDs and numbers around the records."""

RUMORS_MAX = 32
"""Maximum number of datagrams built from one `Log` in one broadcast batch."""

RELAYED_BYTES_MAX = 16_384
"""The largest record that travels along the tree. One larger than a datagram is sent by TCP."""


class BroadcastMode(Enum):
    """How an agent's writes reach the other agents."""

    DIRECT = auto()
    """In a small pool, the agent sends them to every peer."""
    TREE = auto()
    """In a large pool, they travel along the broadcast tree (`relay.py`)."""


class OutgoingLog:
    """Tracks which of this agent's writes in one catalog `Log` have been broadcast."""

    def __init__(self, *, is_external: bool) -> None:
        self._is_external = is_external
        self.sent_through = 0
        """The sequence number up to which the writes have been broadcast."""

    def has_unsent(self, log: Log) -> bool:
        """Return whether `log` has catalog writes that have not been broadcast yet."""
        return self.sent_through < log.through

    def skip(self, log: Log) -> None:
        """Mark all catalog writes in `log` as broadcast. Used when there are no peers."""
        self.sent_through = log.through

    def take_rumors(
        self, log: Log, config: ReplicaConfig, mode: BroadcastMode
    ) -> tuple[list[Pages | Summaries], int]:
        """Pack unsent catalog writes into messages, and mark those writes as sent.

        Return at most `RUMORS_MAX` messages, and the number of records that were marked as sent.

        A record that does not fit in a datagram is left out, except in `TREE` mode, where a record
        of up to `RELAYED_BYTES_MAX` bytes gets its own message. If any record is left out, the last
        message is a summary of the log, which prompts receivers to request the missing records.
        """
        room_bytes = config.datagram_bytes_max - ENVELOPE_BYTES
        record_bytes_max = RELAYED_BYTES_MAX if mode is BroadcastMode.TREE else room_bytes
        messages: list[Pages | Summaries] = []
        records = 0
        has_large = False
        for _ in range(RUMORS_MAX):
            if not self.has_unsent(log):
                break
            page = next_page(log, self.sent_through, room_bytes, is_external=self._is_external)
            records += len(page.entries)
            self.sent_through = page.through
            if len(page.entries) == 1 and page.entries[0].size_bytes > record_bytes_max:
                has_large = True
            else:
                messages.append(Pages((page,), is_answer=False))
        if has_large:
            messages.append(self.announcement(log))
        return messages, records

    def announcement(self, log: Log) -> Summaries:
        """Return the message that prompts receivers to fetch what they lack of `log`."""
        content = 0 if self._is_external else log.hash
        summary = Summary(
            self._is_external, log.origin, log.through, log.floor, content, log.loose_hash
        )
        return Summaries((), (summary,), is_answer=False)


def without_stated_requests(page: Page) -> Page:
    """Clear the reason "removed on request" from a fetched page's tombstones, for a broadcast.

    The receivers would take a requested removal for a recent one, although its host may have been
    cut off at that time. Without a reason, they judge it by when that host returned.
    """
    if all(entry.failure != "" for entry in page.entries):
        return page
    entries = (replace(entry, failure=entry.failure or None) for entry in page.entries)
    return replace(page, entries=tuple(entries))


def pages_for_tree(page: Page, config: ReplicaConfig) -> Iterator[Page]:
    """Split a fetched page as its writer would for the tree, leaving out oversized records."""
    log = Log(
        page.origin, base=page.base, floor=page.floor, table=Table(is_external=page.is_external)
    )
    for entry in page.entries:
        log.put(entry)
    log.advance(0, page.through)
    after, room_bytes = page.after, config.datagram_bytes_max - ENVELOPE_BYTES
    while after < page.through:
        part = next_page(log, after, room_bytes, is_external=page.is_external)
        if all(entry.size_bytes <= RELAYED_BYTES_MAX for entry in part.entries):
            yield with_head(part, page.head)
        after = part.through


def rumor_targets(peers: Sequence[str], config: ReplicaConfig, *, rng: Random) -> Sequence[str]:
    """Return the recipients of a message outside the tree: all peers, or a random sample."""
    if len(peers) <= config.broadcast_peers_max:
        return peers
    return rng.sample(peers, min(len(peers), config.fanout))
