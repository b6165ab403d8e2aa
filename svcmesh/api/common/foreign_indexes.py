"""Keeps a catalog watcher working when its index comes from another agent or an earlier run.

Each agent numbers catalog changes by itself, but some clients ignore a response unless its index is
higher than their last one. An index that this agent did not return is *foreign*, and says nothing
about what the client has seen, even if it equals the local one. The client gets the present result
with an *alias*: an index just above its own, which stands for the local index from then on.

No client can change the agent's own indexes. Aliases need not be saved, because a forgotten one is
foreign again.
"""

from collections.abc import Hashable
from math import inf
from random import Random
from typing import Final, NamedTuple

from msgspec.structs import replace

from svcmesh.api.common.parameters import ReadOptions
from svcmesh.lib.loop.bounded_dict import BoundedDict

ALIAS_MAX: Final = 2**31 - 1
"""Some clients have 32-bit fields for indexes."""
ALIAS_SKIP_MAX: Final = 2**10
"""A first alias skips up to this many indexes, to get away from those that other agents return."""
PACED_WAIT_S: Final = 1.0
"""The longest wait of a query that would otherwise spin."""
BALANCED_S: Final = 60.0
"""A client that sends two foreign indexes within this time is behind a load balancer."""
BALANCED_S_MIN: Final = 5.0
BALANCED_MULTIPLE: Final = 4
"""A client counts as load-balanced for this multiple of the time for which it has been sending
foreign indexes, from `BALANCED_S_MIN` to `BALANCED_S`. Several watchers on one host look like one
such client after their agent's restart, but only for a moment.
"""
ENTRIES_MAX: Final = 32_768
LOCAL_INDEX_HEADER: Final = "X-Svcmesh-Local-Index"
"""Holds the local index if `X-Consul-Index` is one client's alias. Caches store the local index."""


def alias_headers(alias: int, index: int) -> dict[str, str]:
    """Return the headers that replace a response's local `index` with `alias`, if they differ."""
    return {} if alias == index else {"X-Consul-Index": str(alias), LOCAL_INDEX_HEADER: str(index)}


class _ForeignQuery(NamedTuple):
    """A client's latest query with a foreign index."""

    given: int = 0
    local_index: int = 0
    received_at: float = -inf
    is_balanced: bool = False
    first_at: float = 0.0
    """Since when the client has sent foreign indexes without a pause of `BALANCED_S`."""

    @property
    def paced_until(self) -> float:
        lasted_s = self.received_at - self.first_at
        return self.received_at + max(BALANCED_S_MIN, BALANCED_MULTIPLE * lasted_s)


class ForeignIndexes:
    """Translates between the indexes that clients send and this agent's own.

    `source` identifies the data that an index belongs to, and `client` one client's query.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        # The keys are hashes, because queries and service names can be long.
        self._returned: BoundedDict[int, int] = BoundedDict(ENTRIES_MAX)
        """The local index that was last returned for each source."""
        self._aliases: BoundedDict[tuple[int, int], int] = BoundedDict(ENTRIES_MAX)
        """The local index that each alias stands for, by source and alias."""
        self._clients: BoundedDict[int, _ForeignQuery] = BoundedDict(ENTRIES_MAX)

    def to_local(
        self, options: ReadOptions, current: int, *, source: Hashable, client: Hashable, now: float
    ) -> ReadOptions:
        """Return `options` with a local index. The query blocks if that is `current`."""
        given = options.index
        if given < current:
            return options
        last = self._clients.get(hash(client), _ForeignQuery())
        is_recent = now < last.received_at + BALANCED_S
        is_balanced = is_recent and last.is_balanced
        aliased = self._aliases.get((hash(source), given))
        is_own = aliased is None and given == current == self._returned.get(hash(source))
        local = current if is_own else aliased
        if local is None:
            is_balanced |= is_recent and given != last.given
            first_at = last.first_at if is_recent else now
            self._clients[hash(client)] = _ForeignQuery(given, current, now, is_balanced, first_at)
            is_repeated = is_recent and last.local_index == current
            local = current if is_repeated or given == current else 0
        elif not is_balanced or now >= last.paced_until:
            return options if is_own else replace(options, index=local, index_min=given)
        # The agents behind a load balancer take turns to raise a client's index. Small steps make
        # the range last, but then equal indexes are common, and even a known one proves nothing.
        alias = given + (1 if is_balanced else self._rng.randint(1, ALIAS_SKIP_MAX))
        return replace(
            options,
            index=local,
            index_min=alias if alias < ALIAS_MAX else 0,
            wait_s=min(options.wait_s, PACED_WAIT_S),
        )

    def to_client(self, options: ReadOptions, index: int, *, source: Hashable) -> int:
        """Return the index for a response with the local `index`. `options` is from `to_local`."""
        alias = min(options.index_min + (index != options.index), ALIAS_MAX)
        if alias <= index:
            self._returned[hash(source)] = index
            return index
        # An alias must keep its meaning, or another watcher that has it would miss this change.
        source_hash = hash(source)
        while alias < ALIAS_MAX and self._aliases.get((source_hash, alias), index) != index:
            alias += 1
        self._aliases[source_hash, alias] = index
        return alias
