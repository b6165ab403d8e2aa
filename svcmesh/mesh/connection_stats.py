"""Counts of allowed and denied connections between services, as sidecars report them. No I/O."""

from collections.abc import Generator, Iterable
from typing import Any, Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.rpc.bodies import decode_untrusted

PAIRS_MAX: Final = 10_000
"""The least recently observed pairs are evicted first."""
DENIAL_REASONS_MAX: Final = 20
"""The maximum number of distinct denial reasons per pair."""
RETENTION_S: Final = 7 * 86400.0
TEXT_MAX: Final = 200

Pair = tuple[str, str]
"""Source and destination service. The source is empty if no certificate identified it."""


class DeniedConnections(Struct, array_like=True):
    """The connections that were denied for one reason."""

    count: int = 0
    last_s_utc: float = 0.0
    address: str = ""
    """The source address of the latest denied connection."""
    proxy: str = ""
    """The ID of the proxy that denied the latest connection."""


class ConnectionStats(Struct, array_like=True):
    """Statistics of the connections from one service to another."""

    allowed: int = 0
    last_s_utc: float = 0.0
    """When an allowed connection was last observed."""
    refused: dict[str, DeniedConnections] = field(default_factory=dict)
    """Denials by intention ID or TLS error. The empty key stands for the default policy."""

    def add(self, other: ConnectionStats) -> None:
        """Add the statistics in `other` to this object."""
        self.allowed += other.allowed
        self.last_s_utc = max(self.last_s_utc, other.last_s_utc)
        for why, denied in other.refused.items():
            existing = self.refused.get(why)
            if existing is None:
                if len(self.refused) < DENIAL_REASONS_MAX:
                    self.refused[why] = replace(denied)
                continue
            existing.count += denied.count
            if denied.last_s_utc > existing.last_s_utc:
                existing.last_s_utc, existing.address, existing.proxy = (
                    denied.last_s_utc, denied.address, denied.proxy,
                )  # fmt: skip

    @property
    def latest_s_utc(self) -> float:
        """When the latest connection, allowed or denied, was observed."""
        return max([self.last_s_utc, *(one.last_s_utc for one in self.refused.values())])


_Rows = list[tuple[str, str, ConnectionStats]]
_DECODER: Final = msgspec.msgpack.Decoder(_Rows)


class ConnectionStatsTable:
    """Connection statistics by source and destination service."""

    def __init__(self) -> None:
        self._pairs: BoundedDict[Pair, ConnectionStats] = BoundedDict(PAIRS_MAX)
        self.version = 0
        """Incremented by each `note`."""

    def note(self, source: str, destination: str, seen: ConnectionStats) -> None:
        """Add statistics for connections from `source` to `destination`."""
        self.version += 1
        pair = source[:TEXT_MAX], destination[:TEXT_MAX]
        known = self._pairs.get(pair) or ConnectionStats()
        known.add(seen)
        self._pairs[pair] = known

    def since(self, at_s_utc: float) -> Iterable[tuple[Pair, ConnectionStats]]:
        """Return the pairs with a connection after `at_s_utc`, sorted by name."""
        found = [(pair, one) for pair, one in self._pairs.items() if one.latest_s_utc > at_s_utc]
        return sorted(found, key=lambda row: row[0])

    def between(self, source: str, destination: str, *, since_s_utc: float) -> ConnectionStats:
        """Return the connection statistics from `source` to `destination`, matched in any case.

        A pair whose latest connection was not after `since_s_utc` is left out. The counts of other
        pairs include their earlier connections.
        """
        total, wanted = ConnectionStats(), (source.lower(), destination.lower())
        for (caller, callee), one in self._pairs.items():
            if (caller.lower(), callee.lower()) == wanted and one.latest_s_utc > since_s_utc:
                total.add(one)
        return total

    def pack(self, *, now_utc: float) -> bytes:
        """Encode the pairs observed in the last seven days as msgpack."""
        return msgspec.msgpack.encode(
            [[*pair, one] for pair, one in self.since(now_utc - RETENTION_S)]
        )

    def merge_untrusted(
        self,
        packed: Any,  # noqa: ANN401 -- bytes, if valid
    ) -> Generator[None]:
        """Merge the output of `pack` into this table, yielding after each row.

        Raises:
            DecodeError: `packed` is malformed.
        """
        for source, destination, seen in decode_untrusted(_DECODER.decode, packed, "mesh-seen"):
            self.note(source, destination, seen)
            yield
